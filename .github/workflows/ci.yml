# The quick checks. `.ci/run` is the whole gate, and needs root and Docker.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  # A release begins with these checks.
  workflow_call:

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: "1.100"

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - run: cargo fmt --all --check
      - run: cargo clippy --workspace --all-targets --all-features --locked -- -D warnings
      - run: cargo build --locked
      - run: cargo quick-test
      - run: .ci/python target/debug
