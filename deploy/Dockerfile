# Build in the repository's root: docker build --file deploy/Dockerfile --tag concord .
FROM python:3.15-slim

ENV PYTHONUNBUFFERED=1
WORKDIR /app

# PID 1 ignores a SIGTERM that arrives before it has a handler, such as while the settings load.
RUN apt-get update && apt-get install --yes --no-install-recommends tini && rm -r /var/lib/apt/lists
ENTRYPOINT ["tini", "--"]

COPY requirements.txt ./
RUN pip install --no-cache-dir --requirement requirements.txt

# Copy by name, so that no .env file or local key ends up in the image.
COPY manage.py ./
COPY config config
COPY coordination coordination
COPY concord_dashboard concord_dashboard
COPY concord_pytest concord_pytest
COPY dashboard dashboard
COPY templates templates
COPY static static
RUN python manage.py collectstatic --no-input
# The user below cannot write bytecode, so every process would compile the code again.
RUN python -m compileall -q .

RUN useradd --uid 10001 --no-create-home --shell /usr/sbin/nologin concord
# Some platforms keep HOME=/root, and libpq gives up on TLS if it may not look for ~/.postgresql.
ENV HOME=/app
USER 10001
# Refuse to start without SIGNING_KEYS and ENCRYPTION_KEYS.
ENV REQUIRE_KEYS=1

# Docker kills a container 10 seconds after SIGTERM. Run it with --stop-timeout 30.
CMD ["python", "manage.py", "concord", "run", "--drain-timeout", "25"]
