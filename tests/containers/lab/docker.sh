# Runs a Docker engine, and builds the images without a registry. Its firewall rules would drop the traffic of a cluster's nodes.
RUST_IMAGE=docker.io/library/rust:1-bookworm
REDIS_IMAGE=docker.io/library/redis:8.2-bookworm
# Docker 20.10 reads Containerfile.dockerignore only with BuildKit.
export DOCKER_BUILDKIT=1

start_docker() {
	mkdir -p "$HOME/.docker/cli-plugins"
	ln -sf "$TOOLS/k8s/bin/docker-compose" "$HOME/.docker/cli-plugins/"
	echo "{\"deprecated-key-path\": \"$W/docker-key.json\"}" >"$W/daemon.json"
	background dockerd dockerd --config-file "$W/daemon.json" --oom-score-adjust 0 --storage-driver overlay2
	wait_for 60 docker info
}

# image NAME LINE...: builds an image from the files in the current folder.
image() { printf '%s\n' "${@:2}" | DOCKER_BUILDKIT=0 docker build --quiet --tag "$1" --file - .; }
import_base() { docker import --change 'ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin' "$TOOLS/$1.tar" "lab-$1"; }

# The stand-in for the Redis image has conda-forge's server. Like the real one, it leaves root, and has no protected mode. It has no modules.
make_redis_image() (
	set -e
	cd "$(mktemp -d)"
	mkdir -p local/{bin,lib}
	cp -L "$TOOLS"/redis/bin/redis-{server,cli,benchmark} local/bin/
	ldd "$TOOLS/redis/bin/redis-server" | awk -v tools="$TOOLS" 'index($3, tools) == 1 { print $3 }' | xargs cp -L -t local/lib
	cat >local/bin/docker-entrypoint.sh <<-'END'
		#!/bin/sh
		case $1 in -* | *.conf) set -- redis-server "$@" ;; esac
		[ "$1" = redis-server ] || exec "$@"
		[ "$(id -u)" != 0 ] || exec setpriv --reuid redis --regid redis --clear-groups "$0" "$@"
		case $2 in --version | -v) exec "$@" ;; esac
		exec "$@" --protected-mode no
	END
	chmod 755 local/bin/*
	import_base base
	image "$REDIS_IMAGE" 'FROM lab-base' 'COPY local/ /usr/local/' \
		'RUN groupadd -r -g 999 redis && useradd -r -g redis -u 999 redis && install -d -o redis -g redis /data' \
		'WORKDIR /data' 'ENTRYPOINT ["docker-entrypoint.sh"]' 'CMD ["redis-server"]'
)

# Builds the image `redoubt` as the manual says.
build_redoubt() (cd "$HERE/../.." && follow setup/install.md 'Container image' 1)
