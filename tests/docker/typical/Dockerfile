ARG BASE=python:3.13-slim
FROM $BASE
RUN pip install psycopg2-binary==2.9.10
COPY orders.py /
