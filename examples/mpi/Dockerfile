FROM debian:12-slim AS runtime
RUN apt-get update && apt-get install --yes --no-install-recommends mpich

FROM runtime AS build
RUN apt-get install --yes --no-install-recommends libmpich-dev
COPY pi.c /
RUN mpicc -O2 -o /usr/local/bin/pi /pi.c -lm

FROM runtime
COPY --from=build /usr/local/bin/pi /usr/local/bin/pi
USER nobody
