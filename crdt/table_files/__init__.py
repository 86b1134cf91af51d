"""Tables as CSV, JSON and JSON Lines, as spreadsheets and other programs save them.

``reading`` makes records from a file, and ``writing`` makes a file from records. Both follow the ``columns`` of a
model. ``decoding`` finds the text, and ``csv_rows`` and ``json_rows`` find its rows. ``cells`` reads their values, with
``numbers``, ``times`` and ``json_values``. ``formulas`` protects texts, and ``problems`` collects what is refused.
"""
