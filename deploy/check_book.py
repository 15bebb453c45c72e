"""Checks a rendered book: every link and picture has its target, and the search has an index.

Usage: python3 deploy/check_book.py DIR
"""

import sys
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.links: list[str] = []
        self.feed(path.read_text())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            if value and name in ("href", "src") and tag != "base":
                self.links.append(value)


def is_broken(link: str, source: Path, pages: dict[Path, Page]) -> bool:
    parts = urlsplit(link)
    if parts.scheme:
        return False
    target = (source.parent / unquote(parts.path)).resolve() if parts.path else source
    if target not in pages:
        return target.suffix == ".html" or not target.is_file()
    return bool(parts.fragment) and unquote(parts.fragment) not in pages[target].anchors


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    book = Path(sys.argv[1]).resolve()
    if not any(book.glob("searchindex*.js")):
        sys.exit(f"{book} has no search index")
    pages = {path: Page(path) for path in book.rglob("*.html")}
    broken = [
        f"{path.relative_to(book)}: {link}"
        for path, page in pages.items()
        for link in page.links
        if is_broken(link, path, pages)
    ]
    if broken:
        sys.exit("these links lead nowhere:\n" + "\n".join(broken))


if __name__ == "__main__":
    main()
