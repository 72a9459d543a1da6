# shellcheck shell=bash
# Sets where the tests keep their builds and tools: outside the checkout, so that other checkouts share them. Source it at the root.
cache="${ISOPOD_TEST_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/isopod}"
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$cache/target}"
export GUEST_TARGET_DIR="$cache/guests"
export ISOPOD_TEST_TOOLS="$cache/tools"
mkdir -p "$CARGO_TARGET_DIR" "$ISOPOD_TEST_TOOLS/bin"

# `cargo run` builds the same dependencies. They are copied, so that the tests' binary does not replace that one.
if [ ! -d "$CARGO_TARGET_DIR/debug" ] && [ -d target/debug/deps ]; then
  mkdir "$CARGO_TARGET_DIR/debug"
  cp -a --reflink=auto target/debug/{.fingerprint,build,deps} "$CARGO_TARGET_DIR/debug/"
fi

# Cargo compares file times, so it would mistake another checkout's build, with that checkout's paths in it, for this one's.
if [ "$(cat "$CARGO_TARGET_DIR/built-from" 2>/dev/null)" != "$PWD" ]; then
  find . -name target -prune -o -name '*.rs' -exec touch {} +
  echo "$PWD" >"$CARGO_TARGET_DIR/built-from"
fi
