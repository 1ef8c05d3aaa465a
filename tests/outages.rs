//! Children that keep running while their node is cut off.
