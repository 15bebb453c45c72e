"""Asks for short answers in 8 streams with OpenAI's client, until its input ends. Prints a JSON line for each."""

import json
import os
import sys
import threading
import time
from typing import Any
from urllib.parse import urlsplit

import openai

STREAMS = 8
TOKENS = 12
MESSAGES = [{"role": "user", "content": "Tell me about the capital of France."}]


def ask(client: Any) -> dict[str, Any]:
    answer: dict[str, Any] = {"began": time.monotonic(), "job": "", "text": "", "times": [], "end": None, "error": None}
    request = {"model": "any", "messages": MESSAGES, "max_tokens": TOKENS, "temperature": 0}
    try:
        for chunk in client.chat.completions.create(stream=True, **request):
            answer["job"] = chunk.model
            answer["end"] = chunk.choices[0].finish_reason
            if token := chunk.choices[0].delta.content:
                answer["text"] += token
                answer["times"].append(time.monotonic())
    except Exception as error:  # noqa: BLE001 (a broken stream raises the errors of the HTTP library)
        answer["error"] = repr(error)
    return answer


def repeat(client: Any, stop: threading.Event) -> None:
    while not stop.is_set():
        os.write(sys.stdout.fileno(), f"{json.dumps(ask(client))}\n".encode())


def main() -> None:
    # Only some resolvers know `*.localhost`.
    url = urlsplit(sys.argv[1])
    local = f"http://127.0.0.1:{url.port}/v1"
    client = openai.OpenAI(base_url=local, default_headers={"Host": url.netloc}, max_retries=0)
    stop = threading.Event()
    for _ in range(STREAMS):
        threading.Thread(target=repeat, args=(client, stop)).start()
    sys.stdin.read()
    stop.set()


if __name__ == "__main__":
    main()
