"""Sets the cache of LiteLLM's proxy, when its configuration file makes it import this module:

    litellm_settings:
      callbacks: [terrace.semantic.litellm_proxy.callback]
    callback_settings:
      terrace: {endpoints: "10.0.0.1:7410"}

The proxy has a fixed list of cache types, and a callback is its way to load other code.
"""

from __future__ import annotations

import logging
from typing import Any

import litellm
from litellm.integrations.custom_logger import CustomLogger

from terrace.semantic.litellm_config import cache_from

_ONE_CACHE = "LiteLLM has one cache; remove `cache: true` from litellm_settings to use Terrace's"


class _Callback(CustomLogger):  # type: ignore[misc]
    def __init__(self) -> None:
        super().__init__()
        if litellm.cache is not None:
            raise ValueError(_ONE_CACHE)
        settings = getattr(litellm, "callback_settings", None) or {}
        self._cache = litellm.cache = cache_from(settings.get("terrace") or {})
        self._warned = False

    async def async_pre_call_hook(self, *_: Any, **__: Any) -> None:
        """A later line of the file, or the proxy's database, may replace the cache."""
        if litellm.cache is not self._cache and not self._warned:
            self._warned = True
            logging.getLogger("terrace.semantic").error(_ONE_CACHE)


callback = _Callback()
