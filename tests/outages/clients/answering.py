"""How a job reports a write to `AnsweringJob`."""


def answer(write_id, write):
    failure = ""
    try:
        write(write_id)
    except Exception as error:  # noqa: BLE001
        failure = f"|{type(error).__name__}|{' '.join(str(error).split())}"
    print(f"done|{write_id}{failure}", flush=True)
