# shellcheck shell=bash
# Source this file from the top directory. It sets up the toolchain that builds for glibc 2.17, and lays out the tarball.

# shellcheck source=/dev/null
. packaging/manual.sh

OLDEST_GLIBC=2.17
TOOLCHAIN=${TOOLCHAIN:-$PWD/target/portable/toolchain}

# use_toolchain ARCHITECTURE: installs the C toolchain if it is missing, and makes Cargo build with it for x86_64 or
# aarch64. Exports TOOL_PREFIX, the common start of the paths of the C tools, and GLIBC_ROOT.
use_toolchain() {
    local target=${1}_unknown_linux_gnu
    export TOOL_PREFIX=$TOOLCHAIN/bin/$1-conda-linux-gnu
    export GLIBC_ROOT=$TOOLCHAIN/$1-conda-linux-gnu/sysroot
    if [ ! -d "$(rustc --print target-libdir --target "$1-unknown-linux-gnu")" ]; then
        echo "Rust's standard library for $1 is missing: rustup target add $1-unknown-linux-gnu" >&2
        return 1
    fi
    [ -x "$TOOL_PREFIX-gcc" ] || install_toolchain

    export CARGO_BUILD_TARGET=$1-unknown-linux-gnu
    # In a shared directory, a build for one architecture would make Cargo rebuild everything for the other.
    export CARGO_TARGET_DIR=$PWD/target/portable/$1
    export "CC_$target=$TOOL_PREFIX-gcc" "AR_$target=$TOOL_PREFIX-ar" "CARGO_TARGET_${target^^}_LINKER=$TOOL_PREFIX-gcc"
    # The compiler's installed specs would make the programs search for libraries in the toolchain's directory.
    "$TOOL_PREFIX-gcc" -dumpspecs >"$TOOLCHAIN/$1.specs"
    # This variable also overrides the user's flags, such as target-cpu=native.
    export CARGO_ENCODED_RUSTFLAGS=-Clink-arg=-specs=$TOOLCHAIN/$1.specs
}

install_toolchain() {
    if [ "$(uname -m)" != x86_64 ] || ! command -v micromamba >/dev/null; then
        echo "The portable toolchain needs an x86-64 machine with micromamba." >&2
        return 1
    fi
    micromamba create --quiet --yes --prefix "$TOOLCHAIN" --override-channels --channel conda-forge \
        gcc_impl_linux-{64,aarch64}=14 sysroot_linux-{64,aarch64}="$OLDEST_GLIBC" >&2
}

# old_glibc_runner ARCHITECTURE: sets the array `runner` to a command that runs a program on the toolchain's glibc.
old_glibc_runner() {
    local libgcc
    libgcc=$("$TOOL_PREFIX-gcc" -print-file-name=libgcc_s.so.1)
    local libraries=$GLIBC_ROOT/lib64:${libgcc%/*}
    if [ "$1" = x86_64 ]; then
        runner=("$GLIBC_ROOT/lib64/ld-$OLDEST_GLIBC.so" --library-path "$libraries")
    elif command -v qemu-aarch64-static >/dev/null; then
        # QEMU's default CPU has extensions that are slow to emulate.
        runner=(qemu-aarch64-static -cpu neoverse-n1 -L "$GLIBC_ROOT" -E "LD_LIBRARY_PATH=$libraries")
    else
        echo "QEMU is missing: apt-get install qemu-user-static" >&2
        return 1
    fi
}

# lay_out_tarball PROGRAMS DIRECTORY: fills DIRECTORY with the files of a tarball for the built programs in PROGRAMS.
lay_out_tarball() {
    BIN_DIR=$1 scripts/install.sh --programs-only "$2" >/dev/null
    copy_manual "$2"
    # The installers and the Dockerfile, with the files that they read.
    cp --parents scripts/{install.sh,start-cluster.sh,redstart-backup,redstart-replace} Dockerfile \
        packaging/{programs,programs.sh,redis.service,docker-entrypoint.sh} "$2"
}
