FROM python:3.11-slim
COPY requirements.txt /
RUN pip install --no-cache-dir --requirement /requirements.txt
USER nobody
