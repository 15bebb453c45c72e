"""Secrets through the HTTP API."""

import os
import sys
from pathlib import Path

import pytest
from calls import shell_job

import spillway


def test_a_call_gets_a_variable_and_a_binary_file(client: spillway.Client) -> None:
    largest = bytes(range(256)) * 256
    client.set_secret("TOKEN", "grüße\n")
    client.set_secret("key.bin", largest, share=[])
    client.share_secret("TOKEN", [])
    assert [secret["name"] for secret in client.secrets()] == ["TOKEN", "key.bin"]
    as_file = {"name": "key.bin", "file": "key", "env": "KEY"}
    with spillway.Executor(python=sys.executable, secrets=["TOKEN", as_file], client=client) as executor:
        call = executor.submit(lambda: [os.environ["TOKEN"], Path(os.environ["KEY"]).read_bytes()])
        assert call.result() == ["grüße", largest]
    client.remove_secret("TOKEN")
    with pytest.raises(spillway.ApiError, match="has no secret TOKEN"):
        client.submit(shell_job("true", secrets=["TOKEN"]))


def test_an_invalid_secret_is_refused(client: spillway.Client) -> None:
    for value, message in [("", "empty"), ("a" * 65_537, "65536 bytes")]:
        with pytest.raises(spillway.ApiError, match=message):
            client.set_secret("OTHER", value)
    with pytest.raises(spillway.ApiError, match="no peer paris"):
        client.set_secret("OTHER", "text", share="paris")
