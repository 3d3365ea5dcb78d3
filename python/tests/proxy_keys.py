"""Keys for LiteLLM's proxy, which keeps its own only in a database: "sk-TEAM-NAME"."""

from litellm.proxy._types import UserAPIKeyAuth


async def authenticate(request, api_key):
    return UserAPIKeyAuth(api_key=api_key, team_id=api_key.split("-")[1])
