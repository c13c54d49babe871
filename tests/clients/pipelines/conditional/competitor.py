"""Increments the counter and takes the lock of docs/coordination.md until the file `stop` exists. Arguments: BOOTSTRAP NAME."""

import os
import random
import sys
import time

from lock import acquire, release
from store import Store

store, name = Store(sys.argv[1]), sys.argv[2]
while not os.path.exists("stop"):
    store.poll()
    print(f"{name} counted {store.increment('counter')}\n", end="")
    token = acquire(store, "lock", name, lease_seconds=3600)
    print(f"{name} entered {token}\n", end="")
    time.sleep(0.01)
    print(f"{name} left {token}\n", end="")
    release(store, "lock", token)
    time.sleep(random.random() / 5)
store.consumer.close()
