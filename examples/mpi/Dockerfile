FROM debian:12-slim AS runtime
RUN apt-get update && apt-get install --yes --no-install-recommends openmpi-bin netcat-openbsd

FROM runtime AS build
RUN apt-get install --yes --no-install-recommends gcc libc6-dev libopenmpi-dev
COPY pi.c /
RUN mpicc -O2 -o /usr/local/bin/pi /pi.c -lm

FROM runtime
COPY --from=build /usr/local/bin/pi /usr/local/bin/pi
USER nobody
