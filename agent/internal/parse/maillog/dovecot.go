package maillog

import (
	"bytes"
)

// dovecot reads the logins of Dovecot 1 to 2.4. It writes "service: message" behind its tag, or "service: Level: message"
// in a file of its own. Only the login processes (imap-login, ...) and the auth process speak of clients. All other
// services come after the login.
//
// The user name is the client's and may hold anything, also what looks like the rest of the line. By default
// auth_username_chars forbids most of it, but nothing here relies on that.
type dovecot struct {
	*shared
	driver driverCache
	// methodOmitted is set when a successful login was logged without method=. The administrator has then removed that
	// field from login_log_format_elements, and its absence means nothing.
	methodOmitted bool
}

// loginServices are the login processes as they begin a message.
var loginServices = [...]string{"imap-login: ", "pop3-login: ", "managesieve-login: ", "submission-login: "}

func (p *dovecot) parse(h *header, e *Event) bool {
	m := h.msg
	if len(h.tag) > 0 && string(h.tag) != "dovecot" {
		// The tag is a service. PAM too logs in the name of the program that called it.
		if has(m, "pam_") {
			return p.pam(h, m, e)
		}
		m, ok := info(m)
		switch string(h.tag) {
		case "auth", "auth-worker", "dovecot-auth":
			return ok && p.auth(h, m, e)
		}
		e.Submission = string(h.tag) == "submission-login"
		return ok && p.login(m, e)
	}
	if len(m) < 8 {
		return false
	}
	if h.mta == Dovecot {
		var ok bool
		if m, ok = info(m); !ok || len(m) == 0 {
			return false
		}
	}
	switch m[0] {
	case 'a':
		if b, ok := cut(m, "auth"); ok {
			return p.authService(h, m, b, e)
		}
	case 'p', 'i', 'm', 's':
		if has(m, "pam_") {
			return p.pam(h, m, e)
		}
		for i, s := range &loginServices {
			if s[0] != m[0] {
				continue
			}
			if b, ok := cut(m, s); ok {
				e.Submission = i == len(loginServices)-1
				b, ok = info(b)
				return ok && p.login(b, e)
			}
		}
	}
	return false
}

// ---- how a line of Dovecot's own file is known

// dovecotOwn says that b is what follows the stamp in a file of Dovecot's own: a service and a level, which syslog does
// not have there.
func dovecotOwn(b []byte) bool {
	if len(b) < 8 {
		return false
	}
	if !dovecotService(b) {
		c, ok := level(b) // version 1 writes it in front
		return ok && dovecotService(c)
	}
	i := bytes.IndexByte(b[:min(len(b), 24)], ':')
	if i < 0 || i+2 >= len(b) || bytes.IndexByte(b[:i], '(') >= 0 {
		return true
	}
	_, ok := level(b[i+2:])
	return ok
}

// dovecotService says that b begins with a service that is read, and ": " or "(". The latter is of auth-worker(123) and,
// since 2.4, of auth(user,...).
func dovecotService(b []byte) bool {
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
	c, ok := cut(b, name)
	if b[0] == 'a' {
		c, _ = cut(c, "-worker")
	}
	return ok && (has(c, ": ") || has(c, "("))
}

// level cuts "Info: " and the like off.
func level(b []byte) ([]byte, bool) {
	if len(b) == 0 || !isUpper(b[0]) {
		return b, false
	}
	for _, l := range [...]string{"Info: ", "Warning: ", "Warn: ", "Error: ", "Debug: ", "Fatal: ", "Panic: "} {
		if c, ok := cut(b, l); ok {
			return c, true
		}
	}
	return b, false
}

// info cuts "Info: " off, the level of all that is read. It is false for another level: texts of libraries follow there,
// which may hold the client's certificate or the server name that it asked for.
func info(b []byte) ([]byte, bool) {
	c, other := level(b)
	if d, ok := cut(b, "Info: "); ok {
		return d, true
	}
	return c, !other
}

// ---- login processes

// login reads "WHAT[: cause][ (human)][ (event)]: user=<U>, [method=M, ]rip=IP, lip=IP2, ...". Dovecot wrote WHAT, cause,
// human and event.
func (p *dovecot) login(b []byte, e *Event) bool {
	i := loginSource(b, e)
	if i < 0 {
		return false
	}
	head, user, fields := b[:i], []byte(nil), []byte(nil)
	j := bytes.IndexByte(head, ':')
	if j >= 0 && !has(head[j:], ": user=<") {
		j = bytes.Index(head, []byte(": user=<"))
	}
	if j >= 0 {
		user = head[j+len(": user=<"):]
		head = head[:j]
		if k := bytes.LastIndexByte(user, '>'); k >= 0 {
			user, fields = user[:k], b[i-len(user)+k:]
		}
	}
	if string(head) == "Login" || string(head) == "Logged in" { // the latter since 2.4
		e.Kind, p.methodOmitted = AuthSuccess, !hasMethod(fields)
		p.setLogin(user, e)
		return true
	}
	kind, n := loginEnded(head)
	if kind == AuthFailure && p.cleartextRejected(head, user, fields) {
		kind = Other
	}
	if e.Kind = kind; kind == AuthFailure {
		p.setLogin(user, e)
		e.Count *= max(1, n)
	}
	return true
}

// cleartextRejected reports whether a session that ended with "auth failed" only tried to log in without TLS where that
// is not allowed. No password was checked then. fields is the part of the line after the user name.
//
// Dovecot 2.3 and 2.4 reject IMAP's LOGIN and POP3's USER before they choose a mechanism, so the line has no method=.
// With ssl = required, 2.3 rejects AUTHENTICATE at once and before it reads the user name.
func (p *dovecot) cleartextRejected(head, user, fields []byte) bool {
	if fields == nil || !bytes.Contains(head, []byte(" secs)")) { // versions before 2.1 are not known to do this
		return false
	}
	for _, secure := range [...]string{", TLS", ", SSL", ", secured"} {
		if last(fields, secure) >= 0 {
			return false
		}
	}
	if !hasMethod(fields) {
		return !p.methodOmitted
	}
	return len(user) == 0 && bytes.Contains(head, []byte(" in 0 secs)"))
}

func hasMethod(fields []byte) bool { return last(fields, ", method=") >= 0 }

// loginSource finds " rip=IP" and returns where it stands, -1 if nowhere. U may hold another one. But nothing of the
// client's stands behind the true one, so the last of the line counts.
func loginSource(b []byte, e *Event) int {
	const mark = " rip="
	if len(b) > whole {
		return -1
	}
	i := last(b, mark)
	if i < 1 || b[i-1] != ',' && b[i-1] != ':' {
		return -1
	}
	c := b[i+len(mark):]
	n := bytes.IndexByte(c, ',')
	if n < 0 {
		n = len(c)
	}
	var ok bool
	if e.Source, ok = parseAddr(c[:n]); !ok {
		return -1
	}
	once := last(b[:i], mark) < 0
	if !has(c[n:], ", lip=") && (!once || !loginEnd(c[n:])) {
		return -1
	}
	if !once && bytes.Contains(b[bytes.Index(b, []byte(mark)):i], []byte(", TLS")) {
		return -1 // an error text of TLS stands in front of this one
	}
	return i
}

// loginEnd says that only words of Dovecot's own follow the address, in a line without lip= (login_log_format_elements):
// "[, mpid=N][, TLS...][, secured][, session=<S>]".
func loginEnd(b []byte) bool {
	if i := last(b, ", session=<"); i >= 0 && b[len(b)-1] == '>' && bytes.IndexByte(b[i+len(", session=<"):len(b)-1], '>') < 0 {
		b = b[:i]
	}
	if c, ok := cut(b, ", mpid="); ok {
		b = bytes.TrimLeft(c, "0123456789")
	}
	return !bytes.ContainsAny(b, "<>=")
}

// loginEnded says why a session ended without a login, and how many logins have failed in it. Other is not the client's
// fault: it was told not to send passwords in the clear, a certificate is missing, or a server behind this one does not
// answer.
func loginEnded(head []byte) (kind Kind, failed int) {
	kind = Other
	proxied := false
	for c := head; ; c = c[1:] {
		j := bytes.IndexByte(c, '(')
		if j < 0 {
			break
		}
		c = c[j:]
		if d, ok := cut(c, "(auth failed, "); ok {
			k := 0
			for k < len(d) && isDigit(d[k]) && k < 5 {
				failed = failed*10 + int(d[k]-'0')
				k++
			}
			if !has(d[k:], " attempt") {
				return Other, 0
			}
			return AuthFailure, failed
		}
		proxied = proxied || has(c, "(proxy dest auth failed)")              // the server that the login was passed on to refused it
		if has(c, "(no auth attempts") || has(c, "(disconnected before ") || // auth was ready, greeting
			has(c, "(disconnected during TLS") || has(c, "(client didn't finish") {
			kind = LostConnection
		}
	}
	if j := bytes.Index(head, []byte(" authentication attempts)")); j >= 0 || proxied { // version 1: "(N authentication attempts)"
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

// ---- the auth process

// authService reads a message m that begins with "auth", and b behind that.
func (p *dovecot) authService(h *header, m, b []byte, e *Event) bool {
	b, worker := cut(b, "-worker")
	if worker {
		h.login.by = byWorker
	}
	// "(123): " of a worker and "(default): " of 1.x are Dovecot's own. Any other parenthesis holds the client, since 2.4.
	if c, ok := cut(b, "("); ok {
		if b, ok = cut(c[run(c, anAlnum, 16):], "): "); !ok {
			return p.auth(h, m, e)
		}
	} else if b, ok = cut(b, ": "); !ok {
		return false
	}
	b, ok := info(b)
	return ok && p.auth(h, b, e)
}

// auth reads "[conn unix:auth-worker (...): auth-worker<7>: ]DRIVER(U,IP[,<S>]): WHY" and, since 2.4, the whole message
// "auth(U,IP,sasl:mech)<S>: [Info: ]DRIVER: WHY".
//
// U stands in front of the address, and behind it may stand the password. So the line must have exactly one place of this
// shape: IP between a comma and the closing parenthesis. A client can hide such a line by its name. Then the login
// process counts the failure.
//
// The bad case is a server that does not tell Dovecot the client's address at all (Postfix before 2.5, or a program that
// asks the auth socket itself), if auth_username_chars allows commas and parentheses too.
func (p *dovecot) auth(h *header, b []byte, e *Event) bool {
	if string(h.tag) == "auth-worker" {
		h.login.by = byWorker
	}
	if h.login.by != byWorker {
		h.login.by = byAuth
	}
	if len(b) > whole {
		return false
	}
	if c, ok := cut(b, "conn unix:"); ok { // PATH (pid=..,uid=..): auth-worker<N>:
		i := bytes.Index(c[:min(len(c), 160)], []byte("): auth-worker<"))
		if i < 0 {
			return false
		}
		c = c[i+len("): auth-worker<"):]
		if i = bytes.Index(c[:min(len(c), 24)], []byte(">: ")); i < 0 {
			return false
		}
		b, h.login.by = c[i+3:], byWorker
	}
	n := 0
	for n < len(b) && n < 32 && (isAlnum(b[n]) || b[n] == '-' || b[n] == '_') {
		n++
	}
	if n == 0 || n == len(b) || b[n] != '(' {
		return false
	}
	driver := b[:n]
	user, why, ok := authClient(b[n+1:], e)
	if !ok {
		return false
	}
	if why, ok = info(why); !ok {
		return false
	}
	if string(driver) == "auth" || string(driver) == "auth-worker" { // since 2.4 the driver follows
		i := bytes.Index(why[:min(len(why), 40)], []byte(": "))
		if i < 0 {
			return false
		}
		driver, why = why[:i], why[i+2:]
	}
	h.login.database = p.driver.hash(p.seed, driver)
	if !refusedLogin(why) {
		if why, ok = cut(why, "pam_authenticate() failed: "); !ok {
			return false
		}
		if !refusedByPAM(why) {
			e.Kind = Other // an error of our own system
			return true
		}
	}
	e.Kind = AuthFailure
	p.setDovecotLogin(user, e)
	return true
}

// authClient finds the one "U,IP...): WHY" in b.
func authClient(b []byte, e *Event) (user, why []byte, ok bool) {
	for i := 0; i < len(b); {
		j := bytes.IndexByte(b[i:], ')')
		if j < 0 {
			break
		}
		i += j + 1
		at, n, w, slot := authSlot(b, i-1)
		if !slot {
			continue
		}
		if a, valid := parseAddr(b[at : at+n]); valid {
			if ok {
				return nil, nil, false // a second one
			}
			e.Source, user, why, ok = a, b[:at-1], w, true
		}
	}
	return user, why, ok
}

// authSlot looks at the ')' at b[i]: "U,IP): WHY", "U,IP,<S>): WHY" or "U,IP,sasl:mech)<S>: WHY". IP is b[at:at+n]. It
// reads no more than a few hundred bytes on either side.
func authSlot(b []byte, i int) (at, n int, why []byte, ok bool) {
	rest := b[i+1:]
	if c, session := cut(rest, "<"); session {
		k := bytes.IndexByte(c[:min(len(c), 100)], '>')
		if k < 0 {
			return 0, 0, nil, false
		}
		rest = c[k+1:]
	}
	if why, ok = cut(rest, ": "); !ok {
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
		if len(f) == 0 || len(f) > 1 && f[0] == '<' && f[len(f)-1] == '>' || has(f, "sasl:") || string(f) == "master" {
			head = head[:k]
			continue
		}
		return start + k + 1, len(f), why, true
	}
	return 0, 0, nil, false
}

// refusedLogin says that a database refused the login, and did not fail itself.
func refusedLogin(why []byte) bool {
	if len(why) == 0 {
		return false
	}
	switch why[0] {
	case 'P', 'p':
		return has(why[1:], "assword mismatch")
	case 'U':
		return has(why, "Unknown user")
	case 'u':
		return has(why, "unknown user") || has(why, "user not found")
	case 'I', 'i':
		return has(why[1:], "nvalid credentials")
	case 'A':
		return has(why, "Authentication failure")
	}
	return false
}

func refusedByPAM(why []byte) bool {
	for _, text := range [...]string{"Authentication failure", "authentication error", "User not known", "unknown user", "Permission denied",
		"Have exhausted maximum number of retries"} {
		if has(why, text) {
			return true
		}
	}
	return false
}

// driverCache is the last database and its hash: most servers have one.
type driverCache struct {
	n    int // length of the name; 0: nothing is cached
	text [40]byte
	sum  uint32
}

func (c *driverCache) hash(seed uint64, driver []byte) uint32 {
	if c.n == 0 || string(c.text[:c.n]) != string(driver) {
		c.n, c.sum = copy(c.text[:], driver), uint32(hash(seed, driver, false))
		if len(driver) > len(c.text) {
			c.n = 0
		}
	}
	return c.sum
}

// pam reads "pam_MODULE(dovecot:auth): authentication failure; logname=.. uid=.. euid=.. tty=dovecot ruser=U rhost=IP[
// user=U2]". U is the client's.
//
// pam_unix writes U2 only if there is such a user. So nothing of the client's stands behind its last rhost=. Other
// modules (pam_sss, ...) write what the client said. There the line must have only one.
func (p *dovecot) pam(h *header, b []byte, e *Event) bool {
	n := 0
	for n < len(b) && n < 32 && (isAlnum(b[n]) || b[n] == '_') {
		n++
	}
	module := b[:n]
	b, ok := cut(b[n:], "(dovecot:auth): authentication failure; ")
	i := last(b, " rhost=")
	if !ok || i < 0 || len(b) > whole || string(module) != "pam_unix" && last(b[:i], " rhost=") >= 0 {
		return false
	}
	c := b[i+len(" rhost="):]
	if n := bytes.IndexByte(c, ' '); n >= 0 {
		if !has(bytes.TrimLeft(c[n:], " "), "user=") {
			return false
		}
		c = c[:n]
	}
	a, ok := parseAddr(c)
	if !ok {
		return false
	}
	h.login = report{byPAM, uint32(hash(p.seed, module, false))}
	e.Kind, e.Source = AuthFailure, a
	if j := bytes.Index(b[:i], []byte(" ruser=")); j >= 0 {
		p.setLogin(b[j+len(" ruser="):i], e)
	}
	return true
}
