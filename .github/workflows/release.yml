# For a tag such as v0.10.0: the files of `make dist` and an image, for x86-64 and ARM64. See docs/releases.md.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

env:
  IMAGE: ${{ vars.IMAGE }}
  REGISTRY_USER: ${{ vars.REGISTRY_USER }}

defaults:
  run:
    shell: bash

jobs:
  dist:
    strategy:
      matrix:
        include: &machines
          - { machine: x86_64, runner: ubuntu-24.04 }
          - { machine: aarch64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    # Debian 12, whose glibc is old enough.
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check the tag and the variables
        run: |
          : "${IMAGE:?set the repository variable IMAGE to REGISTRY/NAME}" "${REGISTRY_USER:?set this repository variable}"
          if ! grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml; then
            echo "::error::$GITHUB_REF_NAME is not the version in Cargo.toml"
            exit 1
          fi
      - name: Install Helm
        uses: azure/setup-helm@v4
      - run: rustup component add llvm-tools
      - run: make dist PGO=yes CHART_IMAGE="$IMAGE"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.machine }}
          path: target/dist
          if-no-files-found: error

  image:
    needs: dist
    strategy:
      matrix:
        include: *machines
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          name: ${{ matrix.machine }}
          path: dist
      - name: Build it with the released program
        run: |
          tar -xzf dist/quorate-*-linux-"$(uname -m)".tar.gz -C dist --strip-components 1
          QUORATE_BIN=dist/bin/quorate docker/make-image --from debian:bookworm-slim
      - name: Try it
        run: |
          docker run --detach --init --name trial -e QUORATE_COPIES=1 \
            -e QUORATE_DATABASE=demo.app -e QUORATE_USER=demo -e QUORATE_PASSWORD=demo quorate:local
          psql=(docker exec trial psql postgresql://demo:demo@127.0.0.1:6432/app)
          for _ in {1..60}; do "${psql[@]}" -c 'SELECT version()' && break; sleep 2; done
          "${psql[@]}" -c 'CREATE EXTENSION vector; CREATE EXTENSION postgis' || { docker logs trial; exit 1; }
      - name: Push it
        env:
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        run: |
          image="$IMAGE:${GITHUB_REF_NAME#v}-$(uname -m)"
          docker login "${IMAGE%%/*}" --username "$REGISTRY_USER" --password-stdin <<<"$REGISTRY_PASSWORD"
          docker tag quorate:local "$image"
          docker push "$image"

  publish:
    needs: image
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/download-artifact@v5
        with:
          path: built
      - name: Join the files of both architectures
        run: |
          mkdir dist
          for machine in x86_64 aarch64; do
            (cd "built/$machine" && sha256sum --check SHA256SUMS)
            cp "built/$machine"/quorate* dist
          done
          cd dist
          sha256sum quorate* >SHA256SUMS
      - name: Give both images one name, and draft the release
        env:
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        run: |
          image="$IMAGE:${GITHUB_REF_NAME#v}"
          docker login "${IMAGE%%/*}" --username "$REGISTRY_USER" --password-stdin <<<"$REGISTRY_PASSWORD"
          docker buildx imagetools create --tag "$image" "$image-x86_64" "$image-aarch64"
          gh release create "$GITHUB_REF_NAME" dist/* --repo "$GITHUB_REPOSITORY" --draft --verify-tag \
            --title "Quorate ${GITHUB_REF_NAME#v}" --notes "The image is \`$image\`. CHANGELOG.md lists the changes."
