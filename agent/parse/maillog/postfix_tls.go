package maillog

// This file recognizes the sessions that fail because smtpd cannot use its key or certificate. It still offers
// STARTTLS then, and rejects the command without logging a reason:
//
//	warning: cannot get RSA certificate from file "/etc/postfix/mx.pem": disabling TLS support
//	disconnect from mx.example.net[192.0.2.7] ehlo=1 starttls=0/1 quit=1 commands=2/3
//
// A client can cause the second line by failing the handshake, so it is the server's fault only after the first.

// tlsDisabledSeconds is how long the warning applies to a service. Each new smtpd process repeats it, and a process
// exits after 100 sessions, or after 100 idle seconds.
const tlsDisabledSeconds = 3600

// tlsSetupErrors begin the warnings that smtpd logs if it cannot set up TLS. No client-controlled text can precede
// them.
var tlsSetupErrors = []string{
	"cannot ", "error ", "disabling TLS support", "Invalid TLS protocol list ", "no entropy ", "non-default ",
	"RSA private key ", "DSA private key ", "ECDSA private key ",
}

// isTLSSetupError reports whether the text of a warning says that smtpd cannot provide TLS.
func isTLSSetupError(text []byte) bool {
	// After the second warning, smtpd accepts STARTTLS, but has no certificate for the handshake.
	if hasAnyPrefix(text, "No server certs available", "error opening chain file: ") {
		return true
	}
	return hasSuffix(text, "disabling TLS support") && hasAnyPrefix(text, tlsSetupErrors...)
}

// serviceKey returns a hash that identifies the service in master.cf that wrote a line.
func (p *postfixParser) serviceKey(h *header) uint64 { return hash(p.seed^p.hostHash, h.tag) }

// excuseFailedSTARTTLS blames the server for the end of a session if the text of its disconnect line shows a failed
// STARTTLS, and the service has recently disabled TLS.
func (p *postfixParser) excuseFailedSTARTTLS(h *header, text []byte, e *Event) {
	if p.tlsDisabledAt.Len() == 0 || !e.IsFruitlessSession() || !contains(text, " starttls=0/") {
		return
	}

	disabledAt := p.tlsDisabledAt.Get(p.serviceKey(h))
	if disabledAt != nil && isWithin(tlsDisabledSeconds, *disabledAt, e.Time.Unix()) {
		e.Fault = ServerFault
	}
}
