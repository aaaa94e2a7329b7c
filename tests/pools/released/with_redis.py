import redis

from locks import locked

pool = redis.BlockingConnectionPool(host="127.0.0.1", port=6380, max_connections=8, health_check_interval=1)
store = redis.Redis(connection_pool=pool)

def fenced(token):
    return store.pipeline().execute_command("FENCE", token)

def pay(order, amount):
    with locked(f"order/{order}") as token:
        _, paid = fenced(token).get(f"orders:{order}").execute()
        fenced(token).set(f"orders:{order}", int(paid) + amount).execute()
