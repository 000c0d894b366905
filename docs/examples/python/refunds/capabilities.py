"""The types that the server and the worker share."""

from pydantic import BaseModel, Field

import flowbus


class Claim(BaseModel):
    complaint: str
    orders: list[int] = Field(min_length=1, max_length=100)


class Order(BaseModel):
    number: int
    euros: int


class Outcome(BaseModel):
    reply: str
    refunded: list[Order]


settle = flowbus.capability("settle", input=Claim, result=Outcome)
look_up = flowbus.capability("look-up", input=int, result=Order | None)
