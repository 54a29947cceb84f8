# In the source tree:                 docker build -t redstart --build-arg REDSTART_GIT_SHA1=$(scripts/source-commit) .
# In the unpacked portable tarball:   docker build -t redstart --build-arg BUILDER=debian:bookworm-slim .
# docs/containers.md explains how to run the image.
ARG BUILDER=rust:1.100-bookworm
ARG BASE=debian:bookworm-slim

FROM $BUILDER AS build
WORKDIR /source
COPY . .
# The commit that the server reports. The build context has no Git repository.
ARG REDSTART_GIT_SHA1=00000000
# The portable tarball has its programs in bin/ and the file COPYRIGHT already.
RUN if [ -e Cargo.toml ]; then \
        cargo install --locked --path . --root /source && strip --strip-debug bin/* && scripts/copyright >COPYRIGHT; \
    fi
RUN BIN_DIR=bin scripts/install.sh --programs-only /built && \
    ln -s redis-server /built/bin/valkey-server && ln -s redis-cli /built/bin/valkey-cli

FROM $BASE
# Use the same UID and GID as the official Redis image, so that its volumes remain readable. Group 0 can write to /data,
# because root without capabilities can neither switch to that user nor override permissions.
RUN groupadd --system --gid 999 redis && useradd --system --uid 999 --gid redis --home-dir /data redis && \
    install -d -o redis -g 0 -m 775 /data
COPY --from=build /built/bin/ /usr/local/bin/
COPY --from=build /source/COPYRIGHT /usr/share/doc/redstart/copyright
COPY packaging/docker-entrypoint.sh /usr/local/bin/
# Network access to a container is controlled outside it. A variable also reaches commands that bypass the entrypoint.
ENV REDSTART_PROTECTED_MODE_DEFAULT=no
# The server reads REDIS_ARGS and /redis-stack.conf.
ENV REDSTART_CONTAINER=yes
VOLUME /data
WORKDIR /data
EXPOSE 6379
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["redis-server"]
