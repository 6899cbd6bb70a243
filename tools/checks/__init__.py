"""Long checks outside of pytest."""
