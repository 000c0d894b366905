"""The manual passes clients of httpx2, as openai 3 wants. This lets conda-forge's openai 2 take them."""

import httpx2

httpx2.alias_httpx()
