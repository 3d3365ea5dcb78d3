"""The connector in vLLM's scheduler: lookups, the order of admission, and the plans of saves."""
