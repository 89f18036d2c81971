# Builds the images of the other scenarios with the real Containerfile. The stand-in for the Rust image copies finished programs.

# make_builder PROGRAMS
make_builder() (
	set -e
	cd "$(mktemp -d)"
	mkdir programs bin
	for name in redoubt redoubt-{journal,proxy,replay,agent,operator}; do strip -o "programs/$name" "$1/$name"; done
	printf '#!/bin/sh\n[ "$1" = build ] || exit 0\ntest -f Cargo.lock && mkdir -p target/dist && cp /opt/programs/* target/dist/\n' >bin/cargo
	printf '#!/bin/sh\nexec cp "$4" "$3"\n' >bin/strip
	# With these, packaging/notices finds no crate.
	for name in cargo-about jq rustc; do echo '#!/bin/sh' >"bin/$name"; done
	chmod 755 bin/*
	image "$RUST_IMAGE" 'FROM lab-base' 'COPY programs/ /opt/programs/' 'COPY bin/ /usr/local/bin/'
)

build_with() { make_builder "$1" && build_redoubt && docker tag redoubt "registry.example.com/redoubt:$2"; }
version_in() { sed -n 's/^appVersion: "*\([^"]*\)"*$/\1/p' "$1/helm/redoubt/Chart.yaml"; }

# A Pod's first process only waits, and reaps orphans.
make_pause_image() (
	cd "$(mktemp -d)" && cp "$TOOLS/deb/usr/bin/tini-static" . &&
		image lab.invalid/pause:1 'FROM lab-base' 'COPY tini-static /' 'USER 65535:65535' 'ENTRYPOINT ["/tini-static", "--", "sleep", "infinity"]'
)

need 'Docker starts' start_docker
need 'the stand-in for the Redis image builds' make_redis_image
need 'the pause image builds' make_pause_image
need "the last release's image builds" build_with "$RELEASE/bin" released
need 'the image builds' build_with "$PROGRAMS" "$(version_in "$HERE/../../packaging")"
check 'the image has the notices and the bill' docker run --rm redoubt ls /usr/share/doc/redoubt/{THIRD-PARTY-NOTICES,redoubt.cdx.json}
need 'the images are saved' docker save --output "$TOOLS/images/all.tar" redoubt registry.example.com/redoubt "$REDIS_IMAGE" lab.invalid/pause:1
