"""What all parts of a space share: services, the keys of stored records, and frames that came too early."""
