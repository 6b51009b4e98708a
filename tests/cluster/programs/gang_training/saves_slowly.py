"""Notes SIGUSR1, and needs longer after SIGTERM than the launchers allow by themselves."""

import signal
import time

signal.pthread_sigmask(signal.SIG_BLOCK, signals := {signal.SIGUSR1, signal.SIGTERM})
print("ready")
while signal.sigwait(signals) == signal.SIGUSR1:
    print("warned")
time.sleep(35)
print("saved")
