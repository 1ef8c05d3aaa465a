"""The parts of `.ci/site` and `.ci/proxies`."""
