FROM python:3.13-slim
RUN pip install psycopg2-binary==2.9.10
COPY shop.py /
# A new volume starts with this file and its owner.
RUN mkdir /uploads && echo Welcome >/uploads/welcome && chown -R 1000:1000 /uploads
USER 1000:1000
