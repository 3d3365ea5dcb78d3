"""Extra forward passes of vLLM's model: overlapped loading and layer inputs. They are opt-in."""
