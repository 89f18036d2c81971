# Runs the Containerfile's own `cargo build`, in a builder with this machine's Rust toolchain and the locked crates.

make_builder() (
	set -e
	cd "$(mktemp -d)"
	mkdir -p local/cargo
	cp -r "$TOOLS"/rust/{bin,lib} "$TOOLS/vendor" local/
	cp -L "$(PATH=$TOOLS/notices/bin:$PATH command -v cargo-about)" local/bin/
	printf '[source.crates-io]\nreplace-with = "vendor"\n[source.vendor]\ndirectory = "/usr/local/vendor"\n' >local/cargo/config.toml
	import_base compiler
	image "$RUST_IMAGE" 'FROM lab-compiler' 'COPY local/ /usr/local/' 'ENV CARGO_HOME=/usr/local/cargo'
)

need 'Docker starts' start_docker
need 'the stand-in for the Redis image builds' make_redis_image
need 'the builder builds' make_builder
need 'the Containerfile compiles the programs' build_redoubt
for name in redoubt redoubt-{journal,proxy,replay,agent,operator}; do
	check "$name runs in the image" prints "^$name [0-9]" docker run --rm redoubt "$name" --version
done
check 'the notices name a linked crate' docker run --rm redoubt grep -q '^  tokio ' /usr/share/doc/redoubt/THIRD-PARTY-NOTICES
