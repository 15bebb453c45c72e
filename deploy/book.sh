#!/usr/bin/env bash
# Renders the manual and the benchmarks as a book with search.
#
#   deploy/book.sh [DIR]      replaces DIR, by default target/book; open its index.html
#
# Without mdBook 0.5 on the PATH, it first builds that with Cargo, into target/tools.
set -euo pipefail
if (($# > 1)) || [[ ${1:-} == -* ]]; then
    sed -n '2,/^[^#]/s/^# \?//p' "$0" >&2
    exit 2
fi
root="$(cd "$(dirname "$0")/.." && pwd)"
out="$(realpath --canonicalize-missing "${1:-$root/target/book}")"
if [[ -n $(ls -A "$out" 2>/dev/null) && ! -f $out/toc.html ]]; then
    echo "error: $out has other files than a book; name a new or empty directory" >&2
    exit 2
fi

PATH=$root/target/tools/bin:$PATH
if [[ $(mdbook --version 2>/dev/null) != 'mdbook v0.5.'* ]]; then
    cargo install --locked --debug --no-default-features --features search --root "$root/target/tools" mdbook@0.5.4
    hash -r
fi

work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
cp -R "$root/specs/manual" "$work/src"
cp "$root/deploy/book.toml" "$work/"
cd "$work/src"

# A book has no pages outside its directory, so the benchmarks move into it.
find . -name '*.md' -exec sed -i 's|\.\./benchmarks\.md|benchmarks.md|g' {} +
sed 's|](manual/|](|g' "$root/specs/benchmarks.md" >benchmarks.md

# The table of contents is the manual's index without its descriptions.
{
    echo '[Introduction](README.md)'
    sed -n 's/^## \(.*\)/\n# \1\n/p; s/^\(- \[[^]]*\]([^)]*)\).*/\1/p' README.md
} >SUMMARY.md

MDBOOK_LOG=warn mdbook build --dest-dir "$out" "$work"
