FROM python:3.13-slim
COPY guestbook.py /app/
RUN install -d -o 1000 -g 1000 /data
USER 1000:1000
ENTRYPOINT ["python3", "/app/guestbook.py", "/data/guestbook.db", "--host", "0.0.0.0"]
