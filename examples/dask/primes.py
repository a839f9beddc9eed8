"""Counts the primes below four billion on a Dask cluster. There are 189961812 of them."""

from math import isqrt

from distributed import Client, as_completed

LIMIT = 4_000_000_000
SEGMENT = 10_000_000


def primes_up_to(limit):
    return [n for n in range(2, limit + 1) if all(n % divisor for divisor in range(2, isqrt(n) + 1))]


def count_primes(start, divisors):
    """Sieves the segment that begins at `start`."""
    is_prime = bytearray([1]) * SEGMENT
    if start == 0:
        is_prime[:2] = bytes(2)
    for prime in divisors:
        first = max(prime * prime - start, -start % prime)
        is_prime[first::prime] = bytes(len(range(first, SEGMENT, prime)))
    return is_prime.count(1)


with Client("scheduler:8786", timeout=60) as client:
    divisors = client.submit(primes_up_to, isqrt(LIMIT))
    # The counts stay on the workers until they are added up. If a worker is evicted, Dask computes its counts again.
    counts = [client.submit(count_primes, start, divisors) for start in range(0, LIMIT, SEGMENT)]
    for done, _ in enumerate(as_completed(counts), start=1):
        if done % 20 == 0:
            print(f"sieved {done} of {len(counts)} segments")
    print(f"there are {client.submit(sum, counts).result()} primes below {LIMIT}")
