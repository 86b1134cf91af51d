# A gossamer node. docs/operations/containers.md shows how to add your agents.
#
#     docker build -t gossamer --build-arg EXTRAS=speed,redis .

# Any image whose python3 is 3.15 or later and has the module venv.
ARG BASE=docker.io/library/python:3.15-slim

FROM ${BASE} AS build
ARG EXTRAS=""
COPY . /source
RUN python3 -m venv /opt/gossamer \
    && /opt/gossamer/bin/pip install --no-cache-dir "/source${EXTRAS:+[$EXTRAS]}"

FROM ${BASE}
COPY --from=build /opt/gossamer /opt/gossamer
RUN mkdir /app /data && chown 10001:0 /data && chmod 770 /data
# The node creates its directory inside the volume, so that it owns it whichever user it runs as.
ENV PATH=/opt/gossamer/bin:$PATH GOSSAMER_DATA=/data/node
# A number, so that Kubernetes can check runAsNonRoot.
USER 10001:10001
WORKDIR /app
VOLUME /data
EXPOSE 17470
HEALTHCHECK --interval=30s --timeout=10s --start-period=60s CMD ["gossamer", "status"]
# No shell stands between: the node receives SIGTERM, and hands over its tasks.
STOPSIGNAL SIGTERM
ENTRYPOINT ["gossamer"]
CMD ["up"]
