"""The job queue of check-undo. It uses Kombu, the transport of Celery: undo_job_queue.py URL

It adds two jobs for each that it runs, so jobs are always waiting. When its standard input ends, it runs those too, and
fails unless every job has run exactly once.
"""

import select
import sys

import kombu  # type: ignore[import-not-found]


def main() -> None:
    # The hash tag keeps all keys of the queue on one master.
    with kombu.Connection(sys.argv[1], transport_options={"global_keyprefix": "{jobs}"}) as connection:
        queue, producer = kombu.Queue("jobs", channel=connection.channel()), connection.Producer()
        added = 0
        done: list[int] = []

        def run_job() -> bool:
            message = queue.get()
            if message is not None:
                done.append(message.payload)
                message.ack()
            return message is not None

        while True:
            for _ in range(2):
                producer.publish(added, routing_key="jobs")
                added += 1
            run_job()
            if select.select([sys.stdin], [], [], 0.01)[0]:
                break
        while run_job():
            pass
    if sorted(done) != list(range(added)):
        sys.exit(f"of {added} jobs, {added - len(set(done))} were lost and {len(done) - len(set(done))} ran twice")
    print(f"each of {added} jobs ran once")


if __name__ == "__main__":
    main()
