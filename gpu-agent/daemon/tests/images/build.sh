#!/bin/sh
# Builds an image for the tests, as an OCI archive, without a container engine.
#
#   build.sh ARCHIVE CONFIG COMMANDS…
#
# CONFIG is the image's `config` object in JSON. Each of the COMMANDS is a script that runs in an
# empty directory, which becomes one layer. It can call `add_busybox`.
set -eu
archive=$1 config=$2
shift 2
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
umask 022
mkdir -p "$work/image/blobs/sha256"

# A statically linked shell with its tools, and the user root.
add_busybox() {
    mkdir -p bin etc
    cp /bin/busybox bin/
    bin/busybox --install bin
    echo root:x:0:0::/root:/bin/sh >etc/passwd
    echo root:x:0: >etc/group
}

# Moves a file into the image, and prints its descriptor.
add_blob() { # file, media type
    sum=$(sha256sum <"$1" | cut -d' ' -f1)
    printf '{"mediaType":"application/vnd.oci.image.%s","digest":"sha256:%s","size":%d}' \
        "$2" "$sum" "$(wc -c <"$1")"
    mv "$1" "$work/image/blobs/sha256/$sum"
}

layers='' diff_ids=''
for commands in "$@"; do
    rm -rf "$work/root"
    mkdir "$work/root"
    (cd "$work/root" && eval "$commands")
    tar -C "$work/root" --sort=name --mtime=@0 --numeric-owner -cf "$work/layer" .
    diff_ids="$diff_ids,\"sha256:$(sha256sum <"$work/layer" | cut -d' ' -f1)\""
    layers="$layers,$(add_blob "$work/layer" layer.v1.tar)"
done

architecture=$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')
printf '{"architecture":"%s","os":"linux","config":%s,"rootfs":{"type":"layers","diff_ids":[%s]}}' \
    "$architecture" "$config" "${diff_ids#,}" >"$work/config"
printf '{"schemaVersion":2,"mediaType":"application/vnd.oci.image.manifest.v1+json","config":%s,"layers":[%s]}' \
    "$(add_blob "$work/config" config.v1+json)" "${layers#,}" >"$work/manifest"
printf '{"schemaVersion":2,"manifests":[%s]}' \
    "$(add_blob "$work/manifest" manifest.v1+json)" >"$work/image/index.json"
echo '{"imageLayoutVersion":"1.0.0"}' >"$work/image/oci-layout"
tar -C "$work/image" -cf "$archive" .
