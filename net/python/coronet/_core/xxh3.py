"""XXH3-64 with seed 0, the hash of keys. The constants are those of the xxHash specification."""

from struct import unpack_from

_MASK_32 = (1 << 32) - 1
_MASK_64 = (1 << 64) - 1
_PRIME32_1 = 0x9E3779B1
_PRIME32_2 = 0x85EBCA77
_PRIME32_3 = 0xC2B2AE3D
_PRIME64_1 = 0x9E3779B185EBCA87
_PRIME64_2 = 0xC2B2AE3D27D4EB4F
_PRIME64_3 = 0x165667B19E3779F9
_PRIME64_4 = 0x85EBCA77C2B2AE63
_PRIME64_5 = 0x27D4EB2F165667C5
_PRIME_MX1 = 0x165667919E3779F9
_PRIME_MX2 = 0x9FB21C651E98DF25
_SECRET = bytes.fromhex(
    "b8fe6c3923a44bbe7c01812cf721ad1cded46de9839097db7240a4a4b7b3671f"
    "cb79e64eccc0e578825ad07dccff7221b8084674f743248ee03590e6813a264c"
    "3c2852bb91c300cb88d0658b1b532ea371644897a20df94e3819ef46a9deacd8"
    "a8fa763fe39c343ff9dcbbc7c70b4f1d8a51e04bcdb45931c89f7ec9d9787364"
    "eac5ac8334d3ebc3c581a0fffa1363eb170ddd51b7f0da49d316552629d4689e"
    "2b16be587d47a1fc8ff8b8d17ad031ce45cb3a8f95160428afd7fbcabb4b407e"
)
_SECRET_32: tuple[int, ...] = unpack_from("<2I", _SECRET)
_SECRET_64: tuple[int, ...] = unpack_from("<9Q", _SECRET)
_STRIPE_BYTES = 64
_STRIPES_PER_BLOCK = 16


def compute_xxh3(data: bytes) -> int:
    length = len(data)
    if length <= 3:
        return _hash_up_to_3(data)
    if length <= 8:
        return _hash_up_to_8(data)
    if length <= 16:
        return _hash_up_to_16(data)
    if length <= 128:
        return _hash_up_to_128(data)
    if length <= 240:
        return _hash_up_to_240(data)
    return _hash_stripes(data)


def _hash_up_to_3(data: bytes) -> int:
    if data:
        combined = data[-1] | len(data) << 8 | data[0] << 16 | data[len(data) // 2] << 24
        value = combined ^ _SECRET_32[0] ^ _SECRET_32[1]
    else:
        value = _SECRET_64[7] ^ _SECRET_64[8]
    value = (value ^ value >> 33) * _PRIME64_2 & _MASK_64
    value = (value ^ value >> 29) * _PRIME64_3 & _MASK_64
    return value ^ value >> 32


def _hash_up_to_8(data: bytes) -> int:
    value = int.from_bytes(data[-4:] + data[:4], "little") ^ _SECRET_64[1] ^ _SECRET_64[2]
    value ^= (value << 49 | value >> 15) ^ (value << 24 | value >> 40)
    value = value * _PRIME_MX2 & _MASK_64
    value = (value ^ ((value >> 35) + len(data))) * _PRIME_MX2 & _MASK_64
    return value ^ value >> 28


def _hash_up_to_16(data: bytes) -> int:
    low = int.from_bytes(data[:8], "little") ^ _SECRET_64[3] ^ _SECRET_64[4]
    high = int.from_bytes(data[-8:], "little") ^ _SECRET_64[5] ^ _SECRET_64[6]
    swapped = int.from_bytes(low.to_bytes(8, "little"), "big")
    return _spread_bits(len(data) + swapped + high + _fold_product(low, high))


def _hash_up_to_128(data: bytes) -> int:
    total = len(data) * _PRIME64_1
    for pair in range((len(data) + 31) // 32):
        total += _mix_chunk(data, 16 * pair, 32 * pair)
        total += _mix_chunk(data, len(data) - 16 * (pair + 1), 32 * pair + 16)
    return _spread_bits(total)


def _hash_up_to_240(data: bytes) -> int:
    front = sum(_mix_chunk(data, at, at) for at in range(0, 128, 16))
    total = _spread_bits(len(data) * _PRIME64_1 + front)
    total += sum(_mix_chunk(data, at, at - 125) for at in range(128, len(data) - 15, 16))
    return _spread_bits(total + _mix_chunk(data, len(data) - 16, 119))


def _hash_stripes(data: bytes) -> int:
    lanes = [_PRIME32_3, _PRIME64_1, _PRIME64_2, _PRIME64_3]
    lanes += [_PRIME64_4, _PRIME32_2, _PRIME64_5, _PRIME32_1]
    for stripe in range((len(data) - 1) // _STRIPE_BYTES):
        _add_stripe(lanes, data, stripe * _STRIPE_BYTES, 8 * (stripe % _STRIPES_PER_BLOCK))
        if (stripe + 1) % _STRIPES_PER_BLOCK == 0:
            for lane, secret in enumerate(unpack_from("<8Q", _SECRET, 128)):
                lanes[lane] = (lanes[lane] ^ lanes[lane] >> 47 ^ secret) * _PRIME32_1 & _MASK_64
    _add_stripe(lanes, data, len(data) - _STRIPE_BYTES, 121)
    state = b"".join(lane.to_bytes(8, "little") for lane in lanes)
    merged = sum(_mix_chunk(state, at, 11 + at) for at in range(0, _STRIPE_BYTES, 16))
    return _spread_bits(len(data) * _PRIME64_1 + merged)


def _add_stripe(lanes: list[int], data: bytes, at: int, secret_at: int) -> None:
    words = unpack_from("<8Q", data, at)
    for lane, secret in enumerate(unpack_from("<8Q", _SECRET, secret_at)):
        keyed = words[lane] ^ secret
        product = (keyed & _MASK_32) * (keyed >> 32)
        lanes[lane] = (lanes[lane] + words[lane ^ 1] + product) & _MASK_64


def _mix_chunk(data: bytes, at: int, secret_at: int) -> int:
    words = unpack_from("<2Q", data, at)
    secret = unpack_from("<2Q", _SECRET, secret_at)
    return _fold_product(words[0] ^ secret[0], words[1] ^ secret[1])


def _fold_product(left: int, right: int) -> int:
    product = left * right
    return (product & _MASK_64) ^ (product >> 64)


def _spread_bits(value: int) -> int:
    value &= _MASK_64
    value = (value ^ value >> 37) * _PRIME_MX1 & _MASK_64
    return value ^ value >> 32
