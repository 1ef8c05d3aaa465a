"""Settings that gunicorn reads from its working folder. Pando gives each instance its own $PORT."""

import os

bind = f"127.0.0.1:{os.environ['PORT']}"
threads = 4
