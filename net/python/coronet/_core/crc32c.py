"""CRC-32C, the checksum of frames, which the standard library lacks.

A loop over bytes would block the event loop for about 2 s per 16 MiB. So a long message
becomes one integer, and its front is repeatedly folded into its rest: modulo the CRC's polynomial,
moving a bit n places toward the end equals multiplying it by x^n, which has at most 32 terms.
"""

from functools import cache

_POLYNOMIAL = 0x82F63B78
_ALL_ONES = 0xFFFFFFFF
_CRC_BYTES = 4
_MAX_UNFOLDED_BYTES = 64 + _CRC_BYTES


def _divide_byte(remainder: int) -> int:
    for _ in range(8):
        remainder = (remainder >> 1) ^ (_POLYNOMIAL if remainder & 1 else 0)
    return remainder


_BYTE_REMAINDERS = [_divide_byte(byte) for byte in range(256)]


def compute_crc32c(data: bytes) -> int:
    if len(data) <= _MAX_UNFOLDED_BYTES:
        return _divide_bytes(data, _ALL_ONES) ^ _ALL_ONES
    return _divide_message(int.from_bytes(data, "little") ^ _ALL_ONES, len(data)) ^ _ALL_ONES


def _divide_bytes(data: bytes, remainder: int) -> int:
    for byte in data:
        remainder = _BYTE_REMAINDERS[(remainder & 0xFF) ^ byte] ^ (remainder >> 8)
    return remainder


def _divide_message(message: int, length: int) -> int:
    """Returns the remainder of a little-endian message of `length` bytes."""
    while length > _MAX_UNFOLDED_BYTES:
        # A power of two bounds the cached factors; 4 more bytes make room for the product.
        rest_bytes = (1 << ((length - _CRC_BYTES - 1).bit_length() - 1)) + _CRC_BYTES
        front_bits = 8 * (length - rest_bytes)
        front = message & ((1 << front_bits) - 1)
        product = 0
        for shift in _compute_factor(rest_bytes):
            product ^= front << shift
        message = (message >> front_bits) ^ (product << (8 * rest_bytes - front_bits - 31))
        length = rest_bytes
    return _divide_bytes(message.to_bytes(length, "little"), 0)


@cache
def _compute_factor(distance: int) -> list[int]:
    """Returns the set bits of x^(8 * distance) modulo the polynomial; bit 31 is x^0."""
    factor = _divide_message(0x80, distance - _CRC_BYTES + 1)
    return [bit for bit in range(32) if factor >> bit & 1]
