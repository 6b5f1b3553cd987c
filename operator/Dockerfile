# The image that `cargo xtask images` writes, for those who build with Docker. In the root of the repository:
#   docker build --file operator/Dockerfile --tag mainstay-operator .

# rustup installs the version that rust-toolchain.toml names.
FROM docker.io/library/rust:1-bookworm AS build
WORKDIR /sources
COPY . .
# With an explicit target, the flag does not apply to build scripts and macros, which cannot be static.
RUN target="$(uname -m)-unknown-linux-gnu" \
    && RUSTFLAGS="-C target-feature=+crt-static" \
        cargo build --locked --release --target "$target" --package mainstay-operator --bin mainstay-operator \
    && install -d -m 1777 /image/tmp \
    && install -m 644 LICENSE NOTICE /image/ \
    && install "target/$target/release/mainstay-operator" /image/

FROM scratch
ARG VERSION=0.1.0
LABEL org.opencontainers.image.title=mainstay-operator \
      org.opencontainers.image.version=$VERSION \
      org.opencontainers.image.licenses=Apache-2.0
COPY --from=build /image/ /
ENV PATH=/usr/local/bin:/usr/bin:/bin
WORKDIR /
USER 65532:65532
ENTRYPOINT ["/mainstay-operator"]
