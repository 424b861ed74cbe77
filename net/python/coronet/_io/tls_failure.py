"""Says whose certificate has ended a handshake, and what to do."""

import ssl

_REPLACED = "if the authority was replaced, update the outdated ca.crt or certificate"
_UNTRUSTED_NODE = f"the node's certificate is from an authority that is not trusted: {_REPLACED}"
_UNTRUSTED_CLIENT = f"the node does not trust the authority of the client certificate: {_REPLACED}"

# By OpenSSL's X509_V_ERR code, or by the alert of the node.
_ADVICE: dict[int | str, str] = {
    7: _UNTRUSTED_NODE,
    9: "the node's certificate or its authority is not valid yet: check the clocks",
    10: "the node's certificate or its authority has expired: see `coronet certs show`",
    19: _UNTRUSTED_NODE,
    20: _UNTRUSTED_NODE,
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": (
        "the client certificate has expired or is not valid yet: renew it together with its key, "
        "and use TlsFiles, which notices that"
    ),
    "TLSV1_ALERT_UNKNOWN_CA": _UNTRUSTED_CLIENT,
    "TLSV1_ALERT_DECRYPT_ERROR": _UNTRUSTED_CLIENT,
}


def describe_tls_failure(error: ssl.SSLError) -> str:
    advice = _ADVICE.get(getattr(error, "verify_code", 0) or getattr(error, "reason", ""))
    return f"{advice} ({error})" if advice else str(error)
