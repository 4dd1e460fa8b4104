package maillog

// This file finds out why a Dovecot session has ended without a login. Since Dovecot 2.4, a reason code follows the
// description, and decides because the description changes between releases:
//
//	Login aborted: Logged out (auth failed, 1 attempts in 2 secs) (auth_failed): user=<anna>, ...

// A loginEnd classifies the end of a session without a login. The zero value is not valid.
type loginEnd struct {
	kind        Kind
	fault       Fault
	failures    int  // number of failed attempts, or 0 if unknown
	notRejected bool // the password was right, or could not be checked
	isTemporary bool // a password database has logged an error, but another one may have rejected the password
}

// classifyLoginEnd classifies a message of a login process. head is the part of msg before the user name or, if there
// is none, before the client's address.
func classifyLoginEnd(msg, head, user []byte) loginEnd {
	var end loginEnd
	code, hasCode := findReasonCode(msg, head)
	if hasCode {
		end = classifyReasonCode(code, head)
	} else {
		end = classifyReasonText(head)
	}

	// The reason describes only the last attempt. If that had no password, the user name is left from an earlier one.
	if failures := earlierFailures(code, head); failures > 0 && len(user) > 0 {
		return loginEnd{kind: AuthFailure, failures: failures}
	}

	// These causes of a disconnection have no code.
	switch {
	case end.kind != AuthFailure && containsAny(head, "Too many invalid commands", "Too many bad commands"):
		return loginEnd{kind: TooManyErrors}
	case end.kind == LostConnection && containsFold(head, "auth process broken", "tls initialization failed"):
		end.fault = ServerFault
	}
	return end
}

// earlierFailures returns the number of attempts before a last one that the client has left unfinished or made invalid.
// It returns 0 for a session with any other end.
func earlierFailures(code, head []byte) int {
	// Dovecot 2.3 logs no number with these reasons. It logs an unfinished attempt after a failed one as "auth failed".
	if code == nil && containsAny(head, "(tried to use unsupported auth mechanism)", "(sent invalid base64") {
		return 1
	}

	attempts, seconds := parseAttempts(head)
	endsWithoutPassword := isOneOf(code, "auth_waiting_client", "auth_aborted_by_client", "anonymous_auth_disabled",
		"invalid_mech", "invalid_base64", "invalid_credentials")
	if !endsWithoutPassword || seconds == 0 { // a wrong password would have caused a delay
		return 0
	}
	return attempts - 1
}

// findReasonCode returns the reason code of a message. It takes the first one, which precedes the user name.
func findReasonCode(msg, head []byte) (code []byte, ok bool) {
	code, rest, ok := cutReasonCode(msg)
	if !ok {
		return nil, false
	}

	// The code normally ends the head. A custom login_log_format_elements can add fields to the head, and a backend's
	// reply can make it end early. Any other match is part of the user name.
	throughCode := msg[:len(msg)-len(rest)]
	quotesBackend := contains(truncate(head, len(throughCode)), ", last failure: ")
	isDisplaced := hasPrefix(head, "Login aborted: ") && (len(throughCode) < len(head) || quotesBackend)
	if len(throughCode) != len(head) && !isDisplaced {
		return nil, false
	}

	// A proxy quotes the reply of its backend before the code, and that reply may quote the user name. If there are two
	// codes, the client has forged one, which must not hide its failure.
	if _, _, isRepeated := cutReasonCode(rest); isRepeated && quotesBackend {
		return []byte("proxy_dest_auth_failed"), true
	}
	return code, true
}

// cutReasonCode finds the first ") (CODE): " in b. rest begins at the colon.
func cutReasonCode(b []byte) (code, rest []byte, ok bool) {
	const maxCodeLen = 64
	for len(b) > 0 {
		code, b = cutLeading(textAfter(b, ") ("), func(c byte) bool { return isAlnum(c) || c == '_' }, maxCodeLen)
		if contains(code, "_") && hasPrefix(b, "): ") {
			return code, trimPrefix(b, ")"), true
		}
	}
	return nil, nil, false
}

// classifyReasonCode classifies the codes of client_get_extra_disconnect_reason in Dovecot's
// src/login-common/client-common.c.
func classifyReasonCode(code, head []byte) loginEnd {
	switch string(code) {
	case "auth_failed", "proxy_dest_auth_failed":
		attempts, _ := parseAttempts(head)
		return loginEnd{kind: AuthFailure, failures: attempts}

	case "no_auth_attempts", "tls_handshake_not_finished", "auth_process_not_ready", "auth_waiting_client":
		return loginEnd{kind: LostConnection}

	case "cleartext_auth_disabled", "anonymous_auth_disabled", "auth_aborted_by_client",
		"invalid_mech", "invalid_base64", "invalid_credentials", // the last one means control characters
		"client_ssl_not_started", "client_ssl_cert_missing", "client_ssl_cert_untrusted":
		return loginEnd{kind: Other, fault: ClientFault}

	case "temp_fail":
		return loginEnd{kind: Other, fault: ServerFault, notRejected: true, isTemporary: true}

	case "internal_failure", "auth_process_comm_fail", "connection_limit",
		"proxy_dest_connect_failed", "proxy_dest_internal_failure", "proxy_dest_remote_failure",
		"proxy_dest_protocol_failure", "proxy_dest_auth_temp_failed", "proxy_dest_connection_limit":
		return loginEnd{kind: Other, fault: ServerFault, notRejected: true}

	case "process_full", "shutting_down":
		return loginEnd{kind: Other, fault: ServerFault}
	}

	// The remaining codes describe the account: authorization_failed, user_disabled, login_disabled, password_expired,
	// auth_nologin_referral and proxy_dest_redirected. An unknown code is no offence either.
	return loginEnd{kind: Other}
}

// parseAttempts parses the first "N attempts in S secs" or "M/N successful auths in S secs". Dovecot logs the latter
// if a proxy has passed M of the attempts to its backend.
func parseAttempts(head []byte) (attempts, seconds int) {
	head = textBefore(head, ", last failure: ")
	before, after, ok := cut(head, " attempts in ")
	if !ok {
		before, after, ok = cut(head, " successful auths in ")
	}
	if !ok {
		return 0, 0
	}

	attempts, _ = parseDigits(before[len(trimTrailing(before, isDigit)):], 5)
	seconds, _ = parseDigits(after, 3)
	return attempts, seconds
}

// classifyReasonText classifies the description that Dovecot logs before 2.4.
func classifyReasonText(head []byte) loginEnd {
	if _, count, ok := cut(head, "(auth failed, "); ok {
		attempts, rest := parseDigits(count, 5)
		if !hasPrefix(rest, " attempt") {
			return loginEnd{kind: Other}
		}
		return loginEnd{kind: AuthFailure, failures: attempts}
	}

	// Dovecot 1 logs failed logins as "(N authentication attempts)".
	if before, _, ok := cut(head, " authentication attempts)"); ok {
		const maxDigits = 4
		start := max(len(trimTrailing(before, isDigit)), len(before)-maxDigits)
		attempts, _ := parseDigits(before[start:], maxDigits)
		return loginEnd{kind: AuthFailure, failures: attempts}
	}

	switch {
	case contains(head, "(proxy dest auth failed)"): // the proxy backend rejected the login
		return loginEnd{kind: AuthFailure}
	case containsAny(head, noLoginPhrases...):
		return loginEnd{kind: LostConnection}
	case containsFold(head, loginRejectedPhrases...):
		return loginEnd{kind: Other, fault: ClientFault}
	}
	return loginEnd{
		kind:        Other,
		notRejected: containsFold(head, passwordNotRejectedPhrases...),
		isTemporary: contains(head, "(auth service reported temporary failure"),
	}
}

// noLoginPhrases mark the end of a session in which the client has not completed a login attempt.
var noLoginPhrases = []string{
	"(no auth attempts",
	"(disconnected before ", // followed by "greeting" or "auth was ready"
	"(disconnected during TLS",
	"(client didn't finish",
}

// loginRejectedPhrases mark the end of a session whose login was rejected before any password was checked.
var loginRejectedPhrases = []string{"(tried to use ", "(aborted authentication", " cert"}

// passwordNotRejectedPhrases mark the end of a session whose password was right, or could not be checked.
var passwordNotRejectedPhrases = []string{
	"maximum number of connections", "internal failure", "internal login failure", "temporary failure",
}
