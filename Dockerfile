# docker build -t redstart .        docs/containers.md explains how to run it
FROM rust:1-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo install --locked --path . --root /built && strip --strip-debug /built/bin/*
RUN root=. && . packaging/programs.sh && \
    other_names | while read -r name program; do ln -s "$program" "/built/bin/$name"; done

FROM debian:bookworm-slim
# Use the same UID and GID as the official Redis image, so that its volumes remain readable.
RUN groupadd --system --gid 999 redis && useradd --system --uid 999 --gid redis --home-dir /data redis && \
    install -d -o redis -g redis /data
COPY --from=build /built/bin/ /usr/local/bin/
COPY packaging/docker-entrypoint.sh scripts/start-cluster.sh /usr/local/bin/
VOLUME /data
WORKDIR /data
EXPOSE 6379
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["redis-server"]
