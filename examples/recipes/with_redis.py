import redis

from locks import locked

pool = redis.BlockingConnectionPool.from_url("redis://127.0.0.1:6380", max_connections=8, health_check_interval=1)
store = redis.Redis(connection_pool=pool)

def fenced(token: str) -> redis.client.Pipeline:
    pipeline = store.pipeline()
    pipeline.pipeline_execute_command("FENCE", token)
    return pipeline

def pay(order: int, amount: int) -> None:
    with locked(f"order/{order}") as token:
        read = fenced(token)
        read.get(f"orders:{order}")
        _, paid = read.execute()
        write = fenced(token)
        write.set(f"orders:{order}", int(paid) + amount)
        write.execute()
