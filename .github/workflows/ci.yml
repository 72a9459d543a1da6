name: ci
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    env:
      ISOPOD_TEST_CACHE: /mnt/isopod
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
      - name: Install tools
        run: |
          sudo install -d -o "$USER" "$ISOPOD_TEST_CACHE"
          rustup toolchain install
          rustup target add wasm32-wasip1 wasm32-wasip2
          "$CONDA/bin/conda" create -qy -p "$RUNNER_TEMP/tools" --override-channels -c conda-forge micromamba cargo-nextest
          sudo ln -s "$RUNNER_TEMP"/tools/bin/{micromamba,cargo-nextest} /usr/local/bin/
      - uses: actions/cache@5a3ec84eff668545956fd18022155c47e93e2684 # v4.2.3
        with:
          path: |
            ~/.cargo/registry
            /mnt/isopod
            !/mnt/isopod/target/debug/incremental
          key: isopod-${{ runner.os }}-${{ hashFiles('Cargo.lock', 'rust-toolchain.toml') }}
      - name: Lint and test as root, for Docker, mounts and network namespaces
        run: |
          sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run
      - name: Make the cache readable
        run: sudo chown -R "$USER" ~/.cargo "$ISOPOD_TEST_CACHE"
  deny:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
      - name: Check licences, sources and advisories
        run: |
          rustup toolchain install
          "$CONDA/bin/conda" create -qy -p "$RUNNER_TEMP/tools" --override-channels -c conda-forge cargo-deny
          PATH=$PATH:$RUNNER_TEMP/tools/bin cargo deny --workspace check
  client:
    runs-on: macos-15
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
      - run: rustup toolchain install
      - run: cargo run --locked --no-default-features -- version
