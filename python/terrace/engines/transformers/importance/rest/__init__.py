"""What stands for the rows that a budget drops."""
