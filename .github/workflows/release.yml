name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: write
jobs:
  draft:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
      - run: rustup toolchain install
      - name: Check that the tag is the version
        run: test "v$(cargo pkgid --package isopod | sed 's/.*@//')" = "$GITHUB_REF_NAME"
      - run: cargo package --workspace --locked
      - name: Draft a release with its section of the changelog
        run: |
          awk '/^## / { section++; next } section == 1' CHANGELOG.md |
            gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file -
        env:
          GH_TOKEN: ${{ github.token }}
  packages:
    needs: draft
    strategy:
      matrix:
        # The oldest runners, since the binary needs the glibc that it was built with.
        runner: [ubuntu-22.04, ubuntu-22.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
      - run: rustup toolchain install
      - run: packaging/build --out packages
      - name: Install the package and run the demo outside the checkout
        run: |
          sudo dpkg --install packages/*.deb
          cd "$RUNNER_TEMP"
          isopod demo --exit --data-dir demo
      - run: gh release upload "$GITHUB_REF_NAME" packages/*
        env:
          GH_TOKEN: ${{ github.token }}
