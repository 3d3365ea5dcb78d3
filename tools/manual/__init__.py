"""What tools/docs generates and checks. It needs only the standard library."""
