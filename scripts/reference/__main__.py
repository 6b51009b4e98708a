"""Writes the generated lists into ``docs/reference/``."""

from scripts.reference.pages import generate

for page, text in generate().items():
    if page.read_text() != text:
        page.write_text(text)
        print(f"wrote {page.name}")
