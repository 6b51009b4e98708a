"""A hash table answers as a dictionary does, also for the keys that it packs."""

import random

from hostd.fs import hash_table
from hostd.fs.hash_table import HashTable


def test_it_holds_what_a_dictionary_holds(monkeypatch):
    monkeypatch.setattr(hash_table, "PLAIN_KEYS_MAX", 10)
    dice, table, model = random.Random(0), HashTable(4, 3), {}
    # With so few different bytes, keys also occur across the borders of other records.
    keys = [bytes(dice.choices(b"abc", k=4)) for _ in range(200)]
    for _ in range(3_000):
        key = dice.choice(keys)
        if dice.random() < 0.3:
            table.discard(key)
            model.pop(key, None)
        else:
            model[key] = bytes(dice.choices(b"abc", k=3))
            table.update([(key, model[key])])
        asked = dice.choice(keys)
        assert (table.get(asked), len(table)) == (model.get(asked), len(model))
    assert list(map(table.get, keys)) == list(map(model.get, keys))
