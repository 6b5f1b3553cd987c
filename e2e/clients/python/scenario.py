"""Runs scenarios one after the other and prints a JSON line for each.

A scenario has its own topic and consumer group, both named PREFIX-SCENARIO, and must end within LIMIT.
"""

import json
import threading
import time

from scenes import SCENES
from stage import Failed, Stage, Unsupported

# A scenario gives up after LIMIT seconds. If it hangs in the library, it is abandoned a little later.
LIMIT = 120
HUNG = 10


class Play(threading.Thread):
    """Runs a scenario in its own thread, so that the others can continue if it hangs."""

    def __init__(self, arguments, name):
        super().__init__(daemon=True)
        self._arguments = arguments
        self._name = name
        self.details = {"outcome": "failed", "reason": f"hangs in the library after {LIMIT + HUNG} s"}

    def run(self):
        scene = SCENES.get(self._name)
        if scene is None:
            self.details = {"outcome": "failed", "reason": "this program does not know the scenario"}
            return
        stage = Stage(self._arguments, self._name, LIMIT)
        try:
            self.details = {"outcome": "ok", **(scene(stage) or {})}
        except Unsupported as reason:
            self.details = {"outcome": "unsupported", "reason": str(reason)}
        except Failed as reason:
            self.details = {"outcome": "failed", "reason": str(reason)}
        except Exception as error:  # noqa: BLE001, every error is a result
            self.details = {"outcome": "failed", "reason": f"{type(error).__name__}: {error}"}
        finally:
            stage.close()


def scenario(arguments):
    """Returns whether none failed."""
    passed = True
    for name in arguments.names:
        began = time.monotonic()
        play = Play(arguments, name)
        play.start()
        play.join(LIMIT + HUNG)
        details = dict(play.details)
        seconds = round(time.monotonic() - began, 2)
        print(json.dumps({"scenario": name, "seconds": seconds, **details}), flush=True)
        passed = passed and details["outcome"] != "failed"
    return passed
