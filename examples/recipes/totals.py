from sqlalchemy import create_engine, text

unlocked = create_engine("postgresql+psycopg://web:secret@127.0.0.1:5432/shop")
with unlocked.connect() as db:
    print(db.scalar(text("SELECT sum(paid) FROM orders")))
