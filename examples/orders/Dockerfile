FROM python:3.13-slim
RUN pip install psycopg2-binary==2.9.10
COPY orders.py /
CMD ["python3", "-u", "/orders.py"]
