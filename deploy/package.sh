#!/usr/bin/env bash
# Packages the programs, into target/package.
#
#   deploy/package.sh [deb] [rpm] [archive] [image]     deb, archive and image if none is named
#   deploy/package.sh --arch arm64 […]                  the same for another architecture, into target/package/arm64
#   deploy/package.sh prometheus                        an image of Debian's, for compose.yaml
#
# It builds a release, or takes the programs that lie in the folder BUILT. `deb` needs debhelper, `rpm` needs rpmbuild;
# `image` needs mmdebstrap, and is loaded if a Docker engine answers. `--arch` needs a cross compiler and
# qemu-user-static, and names what is missing. book.sh renders the manual.
set -euo pipefail
root="$(cd "$(dirname "$0")/.." && pwd)"
cd "$root"

usage() {
    sed -n '2,/^[^#]/s/^# \?//p' "$root/deploy/package.sh" >&2
    exit 2
}

machine="$(uname -m)"
if [[ ${1:-} == --arch ]]; then
    case ${2:-} in
    amd64 | x86_64) machine=x86_64 ;;
    arm64 | aarch64) machine=aarch64 ;;
    *) usage ;;
    esac
    shift 2
fi
[[ $machine == aarch64 ]] && architecture=arm64 || architecture=amd64
# These three are empty unless the programs are for another machine.
triple='' tool_prefix='' emulator=()
if [[ $machine != "$(uname -m)" ]]; then
    triple=$machine-unknown-linux-gnu
    tool_prefix=$machine-linux-gnu-
    emulator=("qemu-$machine-static")
fi

readonly out="$root/target/package${triple:+/$architecture}"
readonly tree="$out/tree"
readonly built="${BUILT:-${CARGO_TARGET_DIR:-target}${triple:+/$triple}/release}"
readonly packages=(-p federation-cli -p gpu-agent-daemon -p chaos-inject)

require() { # format, program, its Debian package
    command -v "$2" >/dev/null && return
    echo "error: \`$1\` needs $2; install the package $3" >&2
    exit 2
}

(($# > 0)) || set -- all
if [[ "$*" != prometheus ]] && ! command -v cargo >/dev/null; then
    echo "error: cargo is not on the PATH; run this command as the user who has installed Rust, without sudo" >&2
    exit 2
fi
# Before the build, which takes many minutes.
for what; do
    case $what in
    deb) require deb dh debhelper ;;
    rpm) require rpm rpmbuild rpm ;;
    archive) require archive xz xz-utils ;;
    image) require image mmdebstrap mmdebstrap ;;
    prometheus) require prometheus mmdebstrap mmdebstrap && require prometheus docker docker.io ;;
    all) require deb dh debhelper && require archive xz xz-utils && require image mmdebstrap mmdebstrap ;;
    *) usage ;;
    esac
done
if [[ -n $triple ]]; then
    require --arch "${tool_prefix}gcc" "gcc-${machine/_/-}-linux-gnu"
    require --arch "${emulator[0]}" qemu-user-static
fi

has_target() { # rustc
    compgen -G "$("$1" --print target-libdir --target "$triple" 2>/dev/null)/libstd-*.rlib" >/dev/null
}

# Uses Debian's compiler if the usual one lacks the standard library of the target.
cross_build() {
    local linker=CARGO_TARGET_${triple//-/_}_LINKER compiler=${RUSTC:-rustc}
    has_target "$compiler" || compiler=/usr/bin/rustc
    if ! has_target "$compiler"; then
        echo "error: Rust has no standard library for $triple; run \`rustup target add $triple\`," \
            "or install the packages rustc-web and libstd-rust-web-dev:$architecture" >&2
        exit 2
    fi
    env RUSTC="$compiler" "${linker^^}=${tool_prefix}gcc" cargo build --locked --release --target "$triple" "${packages[@]}"
}

build() {
    if [[ -z ${BUILT:-} ]]; then
        if [[ -n $triple ]]; then cross_build; else cargo build --locked --release "${packages[@]}"; fi
    fi
    local program
    for program in federation gpu-agent chaos; do
        [[ ! -x $built/$program ]] || continue
        echo "error: $built has no program \`$program\`; \`cargo build\` makes all three" >&2
        exit 2
    done
    version="$(deploy/version.sh "$("${emulator[@]}" "$built/federation" version -o name)")"
    name="spillway-$version-$machine"
}

stage() {
    rm -rf "$tree" "$out/symbols"
    mkdir -p "$tree/usr/bin" "$out/symbols" "$tree/usr/share/doc/spillway"
    local program
    for program in federation gpu-agent chaos; do
        local symbols="$out/symbols/$program.debug" installed="$tree/usr/bin/$program"
        "${tool_prefix}objcopy" --only-keep-debug --compress-debug-sections "$built/$program" "$symbols"
        "${tool_prefix}objcopy" --strip-all --add-gnu-debuglink="$symbols" "$built/$program" "$installed"
        chmod 755 "$installed"
        "${emulator[@]}" "$installed" manual "$tree/usr/share/man/man1"
        complete_in "$installed" bash "usr/share/bash-completion/completions/$program"
        complete_in "$installed" zsh "usr/share/zsh/vendor-completions/_$program"
        complete_in "$installed" fish "usr/share/fish/vendor_completions.d/$program.fish"
    done
    install -D -m 644 -t "$tree/etc/spillway" deploy/{agent.toml,engine.toml,controller.env,store.env,web.env,notify.env,backup.env}
    install -D -m 644 deploy/logrotate.conf "$tree/etc/logrotate.d/spillway"
    install -D -m 644 deploy/needrestart.conf "$tree/etc/needrestart/conf.d/spillway.conf"
    install -D -m 755 -t "$tree/usr/libexec/spillway" deploy/{stop-services,nccl-pair-check}
    local doc="$tree/usr/share/doc/spillway"
    install -D -m 644 -t "$doc/prometheus" deploy/prometheus/{prometheus,spillway.rules}.yml
    install -D -m 644 -t "$doc/grafana" deploy/grafana/*.json
    install -m 644 specs/manual/operate/alerts.md "$doc/"
    # Versions and licences of all that is inside.
    cargo tree --locked --edges normal --prefix none --format '{p} {l}' "${packages[@]}" |
        sed 's| ([^)]*/[^)]*)||; s| (\*)$||' | sort -u >"$doc/components.txt"
    licences "$doc/components.txt" | gzip -9n >"$doc/licences.txt.gz"
}

# The texts that came with the components, each once: most licences ask that they go where the programs go.
licences() { # components
    local -A users=() texts=()
    local crate release text sum crates=("${CARGO_HOME:-$HOME/.cargo}"/registry/src/*)
    while read -r crate release _; do
        while read -r text; do
            sum="$(tr -s '[:space:]' ' ' <"$text" | cksum)"
            [[ " ${users[$sum]:-} " == *" $crate "* ]] || users[$sum]+=" $crate"
            texts[$sum]="$text"
        done < <(find "${crates[@]/%//$crate-${release#v}}" -maxdepth 3 -type f -size +0 \
            -iregex '.*/\(licen[cs]e\|copying\|copyright\|notice\|unlicense\)[^./]*\(\.txt\|\.md\)?' 2>/dev/null)
    done <"$1"
    for sum in "${!texts[@]}"; do
        printf '\n=====%s\n\n' "${users[$sum]}"
        cat "${texts[$sum]}"
    done
}

# Images have no documentation.
stage_manual() {
    local doc="$tree/usr/share/doc/spillway"
    [[ ! -d $doc/manual ]] || return 0
    deploy/book.sh "$doc/manual"
    cp -R specs/examples "$doc/"
    find "$doc/examples" -name __pycache__ -prune -exec rm -r {} +
    chmod -R u=rwX,go=rX "$doc"
}

complete_in() { # program, shell, file
    mkdir -p "$tree/$(dirname "$3")"
    "${emulator[@]}" "$1" completion "$2" >"$tree/$3"
}

deb() {
    local source="$out/source"
    stage_manual
    # One package is left, so that a pattern names it.
    rm -rf "$source" "$out"/spillway{,-chaos}_*
    mkdir -p "$source"
    cp -R deploy/debian "$source/debian"
    cp -a "$tree" "$source/tree"
    local unit
    for unit in deploy/systemd/*; do
        cp "$unit" "$source/debian/spillway.$(basename "$unit")"
    done
    printf 'spillway (%s) unstable; urgency=medium\n\n  * %s\n\n -- Spillway developers <spillway@localhost>  %s\n' \
        "$version" "Built from the repository." "$(date -R)" >"$source/debian/changelog"
    (cd "$source" && dpkg-buildpackage ${triple:+--host-arch "$architecture"} --build=binary --no-sign --no-check-builddeps) >"$out/deb.log" 2>&1 ||
        { tail -n 20 "$out/deb.log" >&2; return 1; }
    ls "$out"/spillway{,-chaos}_"${version}_"*.deb
}

rpm() {
    local top="$out/rpm"
    stage_manual
    rm -rf "$top" "$out"/spillway-*.rpm
    mkdir -p "$top"
    rpmbuild -bb --target "$machine" --define "_topdir $top" --define "_rpmdir $out" --define "repository $root" \
        --define "_build_name_fmt %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm" \
        --define "package_version $version" --define "tree $tree" \
        --define "_binary_payload ${RPM_PAYLOAD:-w6.xzdio}" deploy/rpm/spillway.spec >"$out/rpm.log" 2>&1 ||
        { tail -n 20 "$out/rpm.log" >&2; return 1; }
    rm -rf "$top"
    ls "$out"/spillway{,-chaos}-"$version"-*.rpm
}

archive() {
    local folder="$out/$name"
    stage_manual
    rm -rf "$folder"
    mkdir -p "$folder"
    cp -a "$tree/usr/bin" "$tree/usr/share" "$tree/etc" "$folder/"
    install -D -m 644 -t "$folder/lib/systemd/system" deploy/systemd/*
    install -D -m 755 -t "$folder/libexec/spillway" deploy/nccl-pair-check
    cp README.md LICENSE "$folder/"
    tar -C "$out" --owner=0 --group=0 -cJf "$out/$name.tar.xz" "$name"
    tar -C "$out" --owner=0 --group=0 -cJf "$out/$name-symbols.tar.xz" symbols
    rm -rf "$folder"
    ls "$out/$name.tar.xz" "$out/$name-symbols.tar.xz"
}

# Only the certificates are copied, because their package depends on OpenSSL and debconf.
add_authorities() {
    local source="$out/authorities"
    rm -rf "$source"
    mmdebstrap --quiet --variant=extract bookworm "$source" --include=ca-certificates
    mkdir -p "$1/etc/ssl/certs"
    awk 1 "$source"/usr/share/ca-certificates/mozilla/*.crt >"$1/etc/ssl/certs/ca-certificates.crt"
    rm -rf "$source"
}

# Debian's C library, a shell and its tools, and the programs: no package manager.
image() {
    local rootfs="$out/rootfs"
    rm -rf "$rootfs"
    mmdebstrap --quiet --variant=extract --architectures="$architecture" --skip=check/qemu bookworm "$rootfs" \
        --include=base-files,base-passwd,libc6,libc-bin,libgcc-s1,dash,coreutils,findutils,grep,mawk,sed,tar
    ln -s mawk "$rootfs/usr/bin/awk"
    add_authorities "$rootfs"
    cp -a "$tree/." "$rootfs/"
    (cd "$rootfs" && rm -rf usr/share/{doc,man,locale,info} var/lib/{dpkg,apt} var/cache/*)
    tar -C "$rootfs" --numeric-owner --owner=0 --group=0 -czf "$out/$name-image.tar.gz" .
    rm -rf "$rootfs"
    ls "$out/$name-image.tar.gz"
    if docker version >/dev/null 2>&1; then
        docker import ${triple:+--platform "linux/$architecture"} --change 'CMD ["federation", "--help"]' \
            "$out/$name-image.tar.gz" "spillway${triple:+:$architecture}"
    fi
}

# From Debian's package, for machines that can pull no image.
prometheus() {
    local rootfs="$out/prometheus"
    rm -rf "$rootfs"
    mmdebstrap --quiet --variant=extract bookworm "$rootfs" --include=base-files,prometheus
    tar -C "$rootfs" --numeric-owner --owner=0 --group=0 -c . |
        docker import --change 'ENTRYPOINT ["/usr/bin/prometheus"]' - spillway-prometheus
    rm -rf "$rootfs"
}

if [[ "$*" == prometheus ]]; then
    prometheus
    exit
fi
build
stage
for what; do
    case $what in
    all)
        deb
        archive
        image
        ;;
    *) "$what" ;;
    esac
done
