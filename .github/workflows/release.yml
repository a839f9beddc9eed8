# Builds a release for a tag such as v2.0.0. CONTRIBUTING.md describes the settings.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

# These become the defaults of install.sh and of `covey init user@host`.
env:
  COVEY_DOWNLOAD_URL: ${{ vars.COVEY_DOWNLOAD_URL || format('{0}/{1}/releases/download/{2}', github.server_url, github.repository, github.ref_name) }}
  COVEY_RELEASE_KEY: ${{ vars.COVEY_RELEASE_KEY }}

defaults:
  run:
    shell: bash

jobs:
  linux:
    strategy:
      matrix:
        include:
          - { runner: ubuntu-24.04, arch: amd64 }
          - { runner: ubuntu-24.04-arm, arch: arm64 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag matches the version
        run: test "$GITHUB_REF_NAME" = "v$(packaging/version)"
      - run: rustup toolchain install
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - run: make dist
      - run: target/dist/covey-${{ matrix.arch }} --version
      - uses: actions/upload-artifact@v4
        with:
          name: covey-${{ matrix.arch }}
          path: target/dist/covey-${{ matrix.arch }}
          if-no-files-found: error

  client:
    strategy:
      matrix:
        include:
          - { runner: macos-15-intel, file: covey-macos-amd64, suffix: "" }
          - { runner: macos-15, file: covey-macos-arm64, suffix: "" }
          - { runner: windows-2025, file: covey-windows-amd64.exe, suffix: .exe }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    env:
      # Otherwise the client would need the Visual C++ runtime.
      CARGO_TARGET_X86_64_PC_WINDOWS_MSVC_RUSTFLAGS: -C target-feature=+crt-static
    steps:
      - name: Keep the line endings of expected outputs
        run: git config --global core.autocrlf false
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - name: Build the page
        working-directory: agent/web/page
        run: |
          npm ci --ignore-scripts
          npm run build
      - run: cargo test --locked --package covey-client
      - run: cargo build --locked --profile dist --package covey-client
      - run: cp target/*/dist/covey-client${{ matrix.suffix }} ${{ matrix.file }}
      - run: ./${{ matrix.file }} --version
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.file }}
          path: ${{ matrix.file }}
          if-no-files-found: error

  publish:
    needs: [linux, client]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - name: Install the tools
        run: |
          test-vms/scripts/needs release
          test-vms/scripts/needs sign
      - name: Install the page's packages, for their licence texts
        run: npm ci --prefix agent/web/page --omit=dev --ignore-scripts
      - uses: actions/download-artifact@v4
        with:
          path: target/dist
          merge-multiple: true
      - name: Assemble and sign the release
        env:
          SECRET_KEY: ${{ secrets.COVEY_SIGNING_KEY }}
        run: |
          if [[ -n "$SECRET_KEY" ]]; then
            COVEY_SIGNING_KEY="$(mktemp)"
            export COVEY_SIGNING_KEY
            trap 'rm -f "$COVEY_SIGNING_KEY"' EXIT
            printenv SECRET_KEY >"$COVEY_SIGNING_KEY"
          fi
          unset SECRET_KEY
          chmod +x target/dist/covey-*
          packaging/assemble target/dist target/dist/release
      - name: Create a draft of the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" target/dist/release/* --draft --verify-tag --notes "See CHANGELOG.md."
