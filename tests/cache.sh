# Where builds and tools of the tests are kept: outside the clone, so that a new clone finds them. To be sourced at its root.
cache="${ISOPOD_TEST_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/isopod}"
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$cache/target}"
export GUEST_TARGET_DIR="$cache/guests"
export ISOPOD_TEST_TOOLS="$cache/tools"
mkdir -p "$CARGO_TARGET_DIR" "$ISOPOD_TEST_TOOLS/bin"

# Cargo goes by the times of files, so it takes what another clone left in the cache for this one's, with that clone's paths in it.
if [ "$(cat "$CARGO_TARGET_DIR/built-from" 2>/dev/null)" != "$PWD" ]; then
  find . -name target -prune -o -name '*.rs' -exec touch {} +
  echo "$PWD" >"$CARGO_TARGET_DIR/built-from"
fi
