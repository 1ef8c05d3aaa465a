"""The parts of `.ci/year`."""
