"""The value types, one file each.

To add one, follow the steps in ``flag``. ``counter`` lists the methods of a store, and ``register`` implements them.
"""
