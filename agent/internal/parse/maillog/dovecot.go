package maillog

import (
	"bytes"
)

// dovecotParser parses the login lines of Dovecot 1 to 2.4. Dovecot logs "service: message" after its syslog tag, or
// "service: Level: message" in its own log file. Only the login processes (imap-login, ...) and the auth process are
// parsed, because all other services run after the login.
//
// The client controls the user name, which may imitate the rest of the line. The default auth_username_chars prevents
// most of that, but the parser does not rely on it.
type dovecotParser struct {
	*commonState
	driverHashCache driverCache
	// methodOmitted is set if Dovecot logged a successful login without the method= field. The administrator has then
	// removed the field from login_log_format_elements, so nothing can be inferred from its absence in other lines.
	methodOmitted bool
}

// loginServices are the message prefixes of Dovecot's login processes.
var loginServices = [...]string{"imap-login: ", "pop3-login: ", "managesieve-login: ", "submission-login: "}

func (p *dovecotParser) parse(h *header, e *Event) bool {
	m := h.msg
	if isDovecotServiceTag(h.tag) {
		// PAM also logs under the tag of the calling program.
		if hasPrefix(m, "pam_") {
			return p.parsePAM(h, m, e)
		}
		m, ok := cutInfoLevel(m)
		switch string(h.tag) {
		case "auth", "auth-worker", "dovecot-auth":
			return ok && p.parseAuth(h, m, e)
		}
		e.Submission = string(h.tag) == "submission-login"
		return ok && p.parseLogin(m, e)
	}
	if len(m) < 8 {
		return false
	}
	if h.mta == Dovecot {
		var ok bool
		if m, ok = cutInfoLevel(m); !ok || len(m) == 0 {
			return false
		}
	}
	switch m[0] {
	case 'a':
		if b, ok := cutPrefix(m, "auth"); ok {
			return p.parseAuthService(h, m, b, e)
		}
	case 'p', 'i', 'm', 's':
		if hasPrefix(m, "pam_") {
			return p.parsePAM(h, m, e)
		}
		for i, s := range &loginServices {
			if s[0] != m[0] {
				continue
			}
			if b, ok := cutPrefix(m, s); ok {
				e.Submission = i == len(loginServices)-1
				b, ok = cutInfoLevel(b)
				return ok && p.parseLogin(b, e)
			}
		}
	}
	return false
}

// isDovecotServiceTag reports whether a syslog tag is the name of one of Dovecot's services, not that of the instance.
func isDovecotServiceTag(tag []byte) bool {
	switch string(tag) {
	case "dovecot-auth", "auth", "auth-worker", "imap-login", "pop3-login", "managesieve-login", "submission-login":
		return true
	}
	return false
}

// isDovecotInstanceLine reports whether a syslog line with an unknown tag is from Dovecot, whose instance_name can be
// any word. Unlike most daemons, Dovecot logs no PID. A container's output has none either, and may be any program's.
func isDovecotInstanceLine(h *header, line []byte) bool {
	return len(h.pid) == 0 && len(h.tag) > 0 && h.host != 0 && hasDovecotService(h.msg) && !hasContainerHeader(line)
}

// ---- Detection of Dovecot's own log file

// isDovecotFileLine reports whether b, the text after the timestamp, is from Dovecot's own log file. Such a line starts
// with a service and a log level, unlike a syslog line.
func isDovecotFileLine(b []byte) bool {
	if len(b) < 8 {
		return false
	}
	if !hasDovecotService(b) {
		c, ok := cutLogLevel(b) // Dovecot 1 writes the level before the service
		return ok && hasDovecotService(c)
	}
	i := bytes.IndexByte(b[:min(len(b), 24)], ':')
	if i < 0 || i+2 >= len(b) || bytes.IndexByte(b[:i], '(') >= 0 {
		return true
	}
	_, ok := cutLogLevel(b[i+2:])
	return ok
}

// hasDovecotService reports whether b begins with a supported service name followed by ": " or "(". The parenthesis
// occurs in auth-worker(123) and, since 2.4, in auth(user,...).
func hasDovecotService(b []byte) bool {
	if len(b) < 6 {
		return false
	}
	name := ""
	switch b[0] {
	case 'a':
		name = "auth"
	case 'i':
		name = "imap-login"
	case 'p':
		name = "pop3-login"
	case 'm':
		name = "managesieve-login"
	case 's':
		name = "submission-login"
	default:
		return false
	}
	c, ok := cutPrefix(b, name)
	if b[0] == 'a' {
		c, _ = cutPrefix(c, "-worker")
	}
	return ok && (hasPrefix(c, ": ") || hasPrefix(c, "("))
}

// cutLogLevel removes a leading Dovecot log level such as "Info: " and reports whether there was one.
func cutLogLevel(b []byte) ([]byte, bool) {
	if len(b) == 0 || !isUpper(b[0]) {
		return b, false
	}
	for _, l := range [...]string{"Info: ", "Warning: ", "Warn: ", "Error: ", "Debug: ", "Fatal: ", "Panic: "} {
		if c, ok := cutPrefix(b, l); ok {
			return c, true
		}
	}
	return b, false
}

// cutInfoLevel removes a leading "Info: ", which is the log level of all Dovecot login lines. It returns false for any
// other level, because such lines may quote client-controlled text, such as a certificate or a TLS server name.
func cutInfoLevel(b []byte) ([]byte, bool) {
	c, other := cutLogLevel(b)
	if d, ok := cutPrefix(b, "Info: "); ok {
		return d, true
	}
	return c, !other
}

// ---- Login processes

// parseLogin parses "WHAT[: cause][ (human)][ (event)]: user=<U>, [method=M, ]rip=IP, lip=IP2, ...". The text before
// user= is generated by Dovecot, except for the user name in the lines of a proxy.
func (p *dovecotParser) parseLogin(b []byte, e *Event) bool {
	i := findRemoteIP(b, e)
	if i < 0 {
		return false
	}
	head, user, fields := b[:i], []byte(nil), []byte(nil)
	j := bytes.IndexByte(head, ':')
	if j >= 0 && !hasPrefix(head[j:], ": user=<") {
		j = bytes.Index(head, []byte(": user=<"))
	}
	if j >= 0 {
		user = head[j+len(": user=<"):]
		head = head[:j]
		if k := bytes.LastIndexByte(user, '>'); k >= 0 {
			user, fields = user[:k], b[i-len(user)+k:]
		}
	}
	p.step.session = p.loginSession(b[i:])
	proxy, isProxy := cutPrefix(head, "proxy(")
	if isProxy && !startedProxying(proxy, user) {
		e.Kind = Other
		return true
	}
	if isProxy || string(head) == "Login" || string(head) == "Logged in" { // Dovecot 2.4 and later write "Logged in"
		e.Kind, p.methodOmitted = AuthSuccess, !hasMethod(fields)
		p.setLogin(user, e)
		return true
	}
	kind, n := classifyLoginEnd(head)
	if kind == AuthFailure && p.isCleartextRejection(head, user, fields) {
		kind = Other
	}
	e.Kind = kind
	switch {
	case kind == AuthFailure:
		p.setLogin(user, e)
		e.Count *= max(1, n)
	case len(user) > 0 && containsFold(head, passwordNotRejectedPhrases...):
		p.step.kind, p.step.login = stepNotRejected, user
	}
	return true
}

// passwordNotRejectedPhrases mark the end of a session whose password was right, or could not be checked.
var passwordNotRejectedPhrases = []string{
	"maximum number of connections", "internal failure", "internal login failure", "temporary failure",
}

// loginSession returns the key of the session=<S> field in b, or 0 if there is none.
func (p *dovecotParser) loginSession(b []byte) uint64 {
	i := lastIndex(b, ", session=<")
	if i < 0 {
		return 0
	}
	return p.sessionKey(untilClosingAngle(b[i+len(", session=<"):]))
}

// authSession returns the key of the session in the text between the user and the reason of an auth message, or 0 if
// there is none. A worker of Dovecot 2.4 logs its PID in the same way, before the session.
func (p *dovecotParser) authSession(b []byte) uint64 {
	id := untilClosingAngle(b[bytes.LastIndexByte(b, '<')+1:])
	if countLeading(id, classDigit, len(id)) == len(id) {
		return 0
	}
	return p.sessionKey(id)
}

func (p *dovecotParser) sessionKey(id []byte) uint64 {
	if len(id) == 0 {
		return 0
	}
	return p.queueKey(id)
}

// startedProxying reports whether b, the text after "proxy(", is "U[,HOST:PORT]): Started proxying to ...", which a
// Dovecot proxy logs instead of "Login". U must be the name in the user= field, so that a name cannot supply the rest.
func startedProxying(b, user []byte) bool {
	b, ok := bytes.CutPrefix(b, user)
	if !ok || len(user) == 0 || !hasPrefix(b, ",") && !hasPrefix(b, ")") {
		return false
	}
	_, b, _ = bytes.Cut(b, []byte("): "))
	return hasPrefix(b, "Started proxying to ") || hasPrefix(b, "started proxying to ")
}

// isCleartextRejection reports whether an "auth failed" line only means that the client tried to log in without the
// required TLS, so that no password was checked. The fields argument is the part of the line after the user name.
//
// Dovecot 2.3 and 2.4 reject IMAP's LOGIN and POP3's USER before they choose a mechanism, so the line has no method=.
// With ssl = required, Dovecot 2.3 rejects AUTHENTICATE immediately, before it reads the user name.
func (p *dovecotParser) isCleartextRejection(head, user, fields []byte) bool {
	// Dovecot before 2.1 logs no duration, and is not known to log cleartext rejections as "auth failed".
	if fields == nil || !bytes.Contains(head, []byte(" secs)")) {
		return false
	}
	for _, secure := range [...]string{", TLS", ", SSL", ", secured"} {
		if lastIndex(fields, secure) >= 0 {
			return false
		}
	}
	if !hasMethod(fields) {
		return !p.methodOmitted
	}
	return len(user) == 0 && bytes.Contains(head, []byte(" in 0 secs)"))
}

func hasMethod(fields []byte) bool { return lastIndex(fields, ", method=") >= 0 }

// findRemoteIP parses " rip=IP" into e.Source and returns its offset, or -1. The user name may contain a forged rip=,
// but no client text follows the real one, so the last occurrence is used.
func findRemoteIP(b []byte, e *Event) int {
	const marker = " rip="
	if len(b) > maxUntruncatedLen {
		return -1
	}
	i := lastIndex(b, marker)
	if i < 1 || b[i-1] != ',' && b[i-1] != ':' {
		return -1
	}
	c := b[i+len(marker):]
	n := bytes.IndexByte(c, ',')
	if n < 0 {
		n = len(c)
	}
	var ok bool
	if e.Source, ok = parseAddr(c[:n]); !ok {
		return -1
	}
	if port, ok := cutPrefix(c[n:], ", rport="); ok { // Mailu logs the client's port
		n = len(c) - len(port) + countLeading(port, classDigit, 5)
	}
	once := lastIndex(b[:i], marker) < 0
	if !hasPrefix(c[n:], ", lip=") && (!once || !isSafeLoginSuffix(c[n:])) {
		return -1
	}
	if !once && bytes.Contains(b[bytes.Index(b, []byte(marker)):i], []byte(", TLS")) {
		return -1 // this rip= follows a TLS error text and may be part of it
	}
	return i
}

// isSafeLoginSuffix reports whether b, the text after the client's address, contains only fields that Dovecot
// generates, such as mpid=N, TLS, secured and session=<S>. The check is needed if login_log_format_elements omits lip=,
// which normally marks the real address.
func isSafeLoginSuffix(b []byte) bool {
	if i := lastIndex(b, ", session=<"); i >= 0 && b[len(b)-1] == '>' && bytes.IndexByte(b[i+len(", session=<"):len(b)-1], '>') < 0 {
		b = b[:i]
	}
	if c, ok := cutPrefix(b, ", mpid="); ok {
		b = bytes.TrimLeft(c, "0123456789")
	}
	return !bytes.ContainsAny(b, "<>=")
}

// classifyLoginEnd returns why a session ended without a login, and the number of failed attempts. The kind is Other if
// the client is not at fault: cleartext passwords are disabled, a certificate is missing, or a backend server does not
// respond.
func classifyLoginEnd(head []byte) (kind Kind, failed int) {
	kind = Other
	proxied := false
	for c := head; ; c = c[1:] {
		j := bytes.IndexByte(c, '(')
		if j < 0 {
			break
		}
		c = c[j:]
		if d, ok := cutPrefix(c, "(auth failed, "); ok {
			k := 0
			for k < len(d) && isDigit(d[k]) && k < 5 {
				failed = failed*10 + int(d[k]-'0')
				k++
			}
			if !hasPrefix(d[k:], " attempt") {
				return Other, 0
			}
			return AuthFailure, failed
		}
		proxied = proxied || hasPrefix(c, "(proxy dest auth failed)")                    // the proxy backend rejected the login
		if hasPrefix(c, "(no auth attempts") || hasPrefix(c, "(disconnected before ") || // followed by "greeting" or "auth was ready"
			hasPrefix(c, "(disconnected during TLS") || hasPrefix(c, "(client didn't finish") {
			kind = LostConnection
		}
	}
	// Dovecot 1 logs failed logins as "(N authentication attempts)".
	if j := bytes.Index(head, []byte(" authentication attempts)")); j >= 0 || proxied {
		for scale := 1; j > 0 && isDigit(head[j-1]) && scale <= 1000; scale *= 10 {
			j--
			failed += scale * int(head[j]-'0')
		}
		return AuthFailure, failed
	}
	if bytes.IndexByte(head, 'T') >= 0 && (bytes.Contains(head, []byte("Too many invalid commands")) || bytes.Contains(head, []byte("Too many bad commands"))) {
		return TooManyErrors, 0
	}
	return kind, 0
}

// ---- Auth process

// parseAuthService parses a message m from Dovecot's auth or auth-worker process. b is the text of m after the leading
// "auth".
func (p *dovecotParser) parseAuthService(h *header, m, b []byte, e *Event) bool {
	b, worker := cutPrefix(b, "-worker")
	if worker {
		h.loginReport.reporter = reporterWorker
	}
	// In "auth-worker(123): " and in Dovecot 1's "auth(default): ", the parentheses are part of the service name. Any
	// other parentheses contain the user and client address, as logged since Dovecot 2.4.
	if c, ok := cutPrefix(b, "("); ok {
		if b, ok = cutPrefix(c[countLeading(c, classAlnum, 16):], "): "); !ok {
			return p.parseAuth(h, m, e)
		}
	} else if b, ok = cutPrefix(b, ": "); !ok {
		return false
	}
	b, ok := cutInfoLevel(b)
	return ok && p.parseAuth(h, b, e)
}

// parseAuth parses these messages of the auth process, the last two of which are used since 2.4:
//
//	[conn unix:auth-worker (...): auth-worker<7>: ]DRIVER(U,IP[,<S>]): REASON
//	auth(U,IP,sasl:mech)<S>: [Info: ]DRIVER: REASON
//	auth-worker(U,IP)<PID><S>: [Info: ]request [7]: DRIVER: REASON
//
// The user name U precedes the address and the password may follow it. The line must therefore contain exactly one IP
// address between a comma and a closing parenthesis. A client can make the line ambiguous with a crafted name, but the
// login process then still counts the failure.
//
// A client can forge the address only if auth_username_chars allows commas and parentheses and the server does not pass
// the client's address to Dovecot (Postfix before 2.5, or a program that uses the auth socket directly).
func (p *dovecotParser) parseAuth(h *header, b []byte, e *Event) bool {
	if string(h.tag) == "auth-worker" {
		h.loginReport.reporter = reporterWorker
	}
	if h.loginReport.reporter != reporterWorker {
		h.loginReport.reporter = reporterAuth
	}
	if len(b) > maxUntruncatedLen {
		return false
	}
	if c, ok := cutPrefix(b, "conn unix:"); ok { // followed by "PATH (pid=..,uid=..): auth-worker<N>: "
		i := bytes.Index(c[:min(len(c), 160)], []byte("): auth-worker<"))
		if i < 0 {
			return false
		}
		c = c[i+len("): auth-worker<"):]
		if i = bytes.Index(c[:min(len(c), 24)], []byte(">: ")); i < 0 {
			return false
		}
		b, h.loginReport.reporter = c[i+3:], reporterWorker
	}
	n := 0
	for n < len(b) && n < 32 && (isAlnum(b[n]) || b[n] == '-' || b[n] == '_') {
		n++
	}
	if n == 0 || n == len(b) || b[n] != '(' {
		return false
	}
	driver := b[:n]
	user, reason, ok := findAuthClient(b[n+1:], e)
	if !ok {
		return false
	}
	p.step.session = p.authSession(b[n+1+len(user) : len(b)-len(reason)])
	if reason, ok = cutInfoLevel(reason); !ok {
		return false
	}
	if string(driver) == "auth" || string(driver) == "auth-worker" { // Dovecot 2.4 logs the driver after the client
		if c, ok := cutPrefix(reason, "request ["); ok {
			reason, _ = cutPrefix(c[countLeading(c, classDigit, 10):], "]: ")
		}
		i := bytes.Index(reason[:min(len(reason), 40)], []byte(": "))
		if i < 0 {
			return false
		}
		driver, reason = reason[:i], reason[i+2:]
	}
	h.loginReport.database = p.driverHashCache.hash(p.seed, driver)
	if !isCredentialFailure(reason) {
		if reason, ok = cutPrefix(reason, "pam_authenticate() failed: "); !ok {
			return false
		}
		if !isPAMCredentialFailure(reason) {
			e.Kind = Other // a local PAM error, not a wrong password
			p.step.kind, p.step.login = stepNotRejected, user
			return true
		}
	}
	e.Kind = AuthFailure
	p.setDovecotLogin(user, e)
	return true
}

// findAuthClient finds "USER,IP...): REASON" in a message of Dovecot's auth process, and stores the IP address in
// e.Source. It fails unless there is exactly one match.
func findAuthClient(b []byte, e *Event) (user, reason []byte, ok bool) {
	for i := 0; i < len(b); {
		j := bytes.IndexByte(b[i:], ')')
		if j < 0 {
			break
		}
		i += j + 1
		at, n, w, slot := matchAuthClientAt(b, i-1)
		if !slot {
			continue
		}
		if a, valid := parseAddr(b[at : at+n]); valid {
			if ok {
				return nil, nil, false // a second match makes the line ambiguous
			}
			e.Source, user, reason, ok = a, b[:at-1], w, true
		}
	}
	return user, reason, ok
}

// matchAuthClientAt checks whether the ')' at b[i] closes the client field of a Dovecot auth message, as in "U,IP):
// REASON", "U,IP,<S>): REASON" or "U,IP,sasl:mech)<S>: REASON". If so, the IP address is b[at:at+n]. The function
// examines at most a few hundred bytes on either side of i.
func matchAuthClientAt(b []byte, i int) (at, n int, reason []byte, ok bool) {
	rest := b[i+1:]
	for range 2 { // the PID and the session
		c, found := cutPrefix(rest, "<")
		if !found {
			break
		}
		k := bytes.IndexByte(c[:min(len(c), 100)], '>')
		if k < 0 {
			return 0, 0, nil, false
		}
		rest = c[k+1:]
	}
	if reason, ok = cutPrefix(rest, ": "); !ok {
		return 0, 0, nil, false
	}
	start := max(0, i-200)
	head := b[start:i]
	for range 3 {
		k := bytes.LastIndexByte(head, ',')
		if k < 0 {
			return 0, 0, nil, false
		}
		f := head[k+1:]
		if len(f) == 0 || len(f) > 1 && f[0] == '<' && f[len(f)-1] == '>' || hasPrefix(f, "sasl:") || string(f) == "master" {
			head = head[:k]
			continue
		}
		return start + k + 1, len(f), reason, true
	}
	return 0, 0, nil, false
}

// isCredentialFailure reports whether the reason text means that a Dovecot password database rejected the credentials,
// as opposed to failing internally.
func isCredentialFailure(reason []byte) bool {
	if len(reason) == 0 {
		return false
	}
	switch reason[0] {
	case 'P', 'p':
		return hasPrefix(reason[1:], "assword mismatch")
	case 'U':
		return hasPrefix(reason, "Unknown user")
	case 'u':
		return hasPrefix(reason, "unknown user") || hasPrefix(reason, "user not found")
	case 'I', 'i':
		return hasPrefix(reason[1:], "nvalid credentials")
	case 'A':
		return hasPrefix(reason, "Authentication failure")
	}
	return false
}

func isPAMCredentialFailure(reason []byte) bool {
	for _, text := range [...]string{"Authentication failure", "authentication error", "User not known", "unknown user", "Permission denied",
		"Have exhausted maximum number of retries"} {
		if hasPrefix(reason, text) {
			return true
		}
	}
	return false
}

// driverCache caches the hash of the most recently logged name of a Dovecot password database driver, since most
// servers use only one driver.
type driverCache struct {
	nameLen  int // length of the driver name; 0 if nothing is cached
	name     [40]byte
	nameHash uint32
}

func (c *driverCache) hash(seed uint64, driver []byte) uint32 {
	if c.nameLen == 0 || string(c.name[:c.nameLen]) != string(driver) {
		c.nameLen, c.nameHash = copy(c.name[:], driver), uint32(hash(seed, driver, false))
		if len(driver) > len(c.name) {
			c.nameLen = 0
		}
	}
	return c.nameHash
}

// parsePAM parses this line, in which the client controls U:
//
//	pam_MODULE(dovecot:auth): authentication failure; logname=.. uid=.. euid=.. tty=dovecot ruser=U rhost=IP[ user=U2]
//
// pam_unix logs U2 only for an existing user, so no client text follows its last rhost=. Other modules, such as
// pam_sss, repeat the client's input, so their lines must contain only one rhost=. pam_sss logs a success in the same
// form.
func (p *dovecotParser) parsePAM(h *header, b []byte, e *Event) bool {
	n := 0
	for n < len(b) && n < 32 && (isAlnum(b[n]) || b[n] == '_') {
		n++
	}
	module := b[:n]
	b, ok := cutPrefix(b[n:], "(dovecot:auth): authentication failure; ")
	accepted := false
	if !ok {
		b, accepted = cutPrefix(b, "(dovecot:auth): authentication success; ")
		ok = accepted
	}
	i := lastIndex(b, " rhost=")
	if !ok || i < 0 || len(b) > maxUntruncatedLen || string(module) != "pam_unix" && lastIndex(b[:i], " rhost=") >= 0 {
		return false
	}
	c := b[i+len(" rhost="):]
	if n := bytes.IndexByte(c, ' '); n >= 0 {
		if !hasPrefix(bytes.TrimLeft(c[n:], " "), "user=") {
			return false
		}
		c = c[:n]
	}
	a, ok := parseAddr(c)
	if !ok {
		return false
	}
	h.loginReport = loginReport{reporterPAM, uint32(hash(p.seed, module, false))}
	e.Kind, e.Source = AuthFailure, a
	if j := bytes.Index(b[:i], []byte(" ruser=")); j >= 0 {
		p.setLogin(b[j+len(" ruser="):i], e)
	}
	if accepted { // not a login yet, because a later module may still reject it
		p.step.kind, p.step.login = stepNotRejected, e.Login
		e.Kind = Other
	}
	return true
}
