//go:build linux

package lab

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"
)

// Talk configures an SMTP client. The client does not validate or escape the strings, so any sanitizing that
// shows in the log is done by the server. A CR LF in a string starts another command.
type Talk struct {
	Helo    string        // EHLO argument; default "client.example.net"
	From    string        // MAIL FROM argument with angle brackets; default "<sender@example.net>"
	Connect time.Duration // connect timeout; default 2 s
	Reply   time.Duration // timeout for each reply; default 10 s
	TLS     bool          // negotiate STARTTLS before the rest of the session
	Persist bool          // continue after a timeout instead of stopping the client
}

func (o Talk) withDefaults() Talk {
	o.Helo = cmp.Or(o.Helo, "client.example.net")
	o.From = cmp.Or(o.From, "<sender@example.net>")
	o.Connect = cmp.Or(o.Connect, 2*time.Second)
	o.Reply = cmp.Or(o.Reply, 10*time.Second)
	return o
}

// Result counts the outcomes of one client's sessions, or of several clients' sessions (see SumResults).
type Result struct {
	Sessions        int // number of connections that were greeted with 220
	Refused         int // number of connections that got no 220 greeting
	Accepted        int // number of recipients, messages or logins that got a 2xx reply
	Rejected        int // number of recipients, messages or logins that got a 4xx or 5xx reply
	Ended           int // number of sessions that the server ended early, with 421 or by closing
	Silent          int // number of sessions in which a reply timed out because of packet drops
	ConnectTimeouts int // number of connection attempts that got no response
	ConnectErrors   int // number of connection attempts that failed without a timeout

	FirstOffence time.Time // time at which the client was first rejected or first sent a pregreet
	FirstTimeout time.Time // time at which the first unanswered SYN or command was sent
	Elapsed      time.Duration
	Last         string // last reply or error, for diagnostics
}

// Blocked reports whether a connection attempt or a reply timed out, as happens when the client is blocked. An
// overloaded server has the same effect: with more clients than processes, its accept queue (100 for Postfix) fills up
// and the kernel drops SYNs.
func (r Result) Blocked() bool { return r.ConnectTimeouts+r.Silent > 0 }

// SumResults combines results. It adds the counts and keeps the earliest times and the longest duration.
func SumResults(all []Result) Result {
	var total Result
	for _, r := range all {
		total.Sessions += r.Sessions
		total.Refused += r.Refused
		total.Accepted += r.Accepted
		total.Rejected += r.Rejected
		total.Ended += r.Ended
		total.Silent += r.Silent
		total.ConnectTimeouts += r.ConnectTimeouts
		total.ConnectErrors += r.ConnectErrors

		total.FirstOffence = earlierTime(total.FirstOffence, r.FirstOffence)
		total.FirstTimeout = earlierTime(total.FirstTimeout, r.FirstTimeout)
		total.Elapsed = max(total.Elapsed, r.Elapsed)
		if r.Last != "" {
			total.Last = r.Last
		}
	}
	return total
}

// earlierTime returns the earlier of a and b, ignoring a zero time.
func earlierTime(a, b time.Time) time.Time {
	if a.IsZero() {
		return b
	}
	if !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

// client generates traffic from one source address and collects the Result.
type client struct {
	Result
	host       *Host
	from       netip.Addr
	to         netip.AddrPort
	opts       Talk
	startedAt  time.Time
	lastSentAt time.Time // time of the last SYN or command
}

func newClient(h *Host, from netip.Addr, to netip.AddrPort, t Talk) *client {
	return &client{host: h, from: from, to: to, opts: t.withDefaults(), startedAt: time.Now()}
}

func (c *client) result() Result {
	c.Elapsed = time.Since(c.startedAt)
	return c.Result
}

// shouldContinue reports whether the client should start another session.
func (c *client) shouldContinue(ctx context.Context) bool {
	stoppedByTimeout := c.Blocked() && !c.opts.Persist
	return !contextEnded(ctx) && !stoppedByTimeout
}

func (c *client) recordOffence() {
	if c.FirstOffence.IsZero() {
		c.FirstOffence = time.Now()
	}
}

// connect opens a session. On failure, it counts the error and returns nil.
func (c *client) connect(ctx context.Context) *session {
	dialCtx, cancel := context.WithTimeout(ctx, c.opts.Connect)
	defer cancel()

	c.lastSentAt = time.Now()
	conn, err := c.host.Dial(dialCtx, c.from, c.to)
	switch {
	case err == nil:
		return newSession(ctx, conn, c.opts.Reply)
	case contextEnded(ctx): // canceled by the caller, so not a server failure
	case isTimeout(err):
		c.ConnectTimeouts++
		c.FirstTimeout = earlierTime(c.FirstTimeout, c.lastSentAt)
	default:
		c.ConnectErrors++
	}
	c.Last = err.Error()
	return nil
}

// readGreeting waits for the 220 greeting and reports whether it arrived. On failure, it closes the session and records
// the failure in the client's Result.
func (c *client) readGreeting(ctx context.Context, s *session) bool {
	c.lastSentAt = time.Now()
	code, text, err := s.readReply()
	switch {
	case err != nil && !isTimeout(err) && !contextEnded(ctx):
		c.Refused++
		c.Last = err.Error()
		s.close()
		return false
	case err != nil:
		c.failSession(ctx, s, err)
		return false
	case code != 220:
		c.Last = fmt.Sprint(code, " ", text)
		c.Refused++
		s.close()
		return false
	}

	if c.opts.TLS {
		if c.sendCommand(ctx, s, "EHLO "+c.opts.Helo) == 0 {
			return false
		}
		if err := s.startTLS(); err != nil {
			c.failSession(ctx, s, err)
			return false
		}
	}

	c.Sessions++
	return true
}

// failSession closes a session that failed with err, and records the failure in the client's Result.
func (c *client) failSession(ctx context.Context, s *session, err error) {
	switch {
	case contextEnded(ctx):
	case isTimeout(err):
		c.Silent++
		c.FirstTimeout = earlierTime(c.FirstTimeout, c.lastSentAt)
	default:
		c.Ended++
	}
	c.Last = err.Error()
	s.close()
}

// sendCommand sends an SMTP command and returns the reply code. If the session fails, it closes the session, records
// the failure in the client's Result and returns 0.
func (c *client) sendCommand(ctx context.Context, s *session, line string) int {
	c.lastSentAt = time.Now()
	code, text, err := s.command(line)
	if err != nil {
		c.failSession(ctx, s, err)
		return 0
	}

	c.Last = fmt.Sprint(code, " ", text)
	if code == 421 {
		c.Ended++
		s.close()
		return 0
	}
	return code
}

// countReply counts the reply to a recipient, message or login as accepted or rejected.
func (c *client) countReply(code int) {
	switch code / 100 {
	case 2, 3:
		c.Accepted++
	case 4, 5:
		c.Rejected++
		c.recordOffence()
	}
}

// DictionaryOptions configures a dictionary attack. Recipients is the total number of nonexistent recipients to try
// (default 20), and PerSession is the number per session (default 5). If Rcpt is set, the client cycles through it and
// sends each element verbatim as the RCPT TO argument. Otherwise it generates addresses in Domain (default
// example.org).
type DictionaryOptions struct {
	Talk
	Recipients int
	PerSession int
	Domain     string
	Rcpt       []string
	Pause      time.Duration // delay between sessions
}

// RunDictionaryAttack runs a dictionary attack. In the result, Accepted and Rejected count recipients.
func RunDictionaryAttack(ctx context.Context, h *Host, from netip.Addr, to netip.AddrPort, o DictionaryOptions) Result {
	o.Recipients = cmp.Or(o.Recipients, 20)
	o.PerSession = cmp.Or(o.PerSession, 5)
	o.Domain = cmp.Or(o.Domain, "example.org")

	c := newClient(h, from, to, o.Talk)
	rcpt := func(i int) string {
		if len(o.Rcpt) > 0 {
			return o.Rcpt[i%len(o.Rcpt)]
		}
		return fmt.Sprintf("<guess%d.%d@%s>", i, c.startedAt.UnixNano()%1e6, o.Domain)
	}

	// Each session counts as at least one attempt, so the loop ends even if the server rejects every connection.
	for tried := 0; tried < o.Recipients && c.shouldContinue(ctx); {
		nextRcpt := func(i int) string { return rcpt(tried + i) }
		n := c.tryRecipients(ctx, min(o.PerSession, o.Recipients-tried), nextRcpt)
		tried += max(n, 1)
		sleepContext(ctx, o.Pause)
	}
	return c.result()
}

// tryRecipients tries n recipients in one session and returns how many got a reply.
func (c *client) tryRecipients(ctx context.Context, n int, rcpt func(int) string) int {
	s := c.connect(ctx)
	if s == nil || !c.readGreeting(ctx, s) {
		return 0
	}
	if c.sendCommand(ctx, s, "EHLO "+c.opts.Helo) == 0 || c.sendCommand(ctx, s, "MAIL FROM:"+c.opts.From) == 0 {
		return 0
	}

	for i := range n {
		code := c.sendCommand(ctx, s, "RCPT TO:"+rcpt(i))
		if code == 0 {
			return i
		}
		c.countReply(code)
	}
	s.quit()
	return n
}

func sleepContext(ctx context.Context, d time.Duration) {
	if d <= 0 {
		return
	}
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// RelayOptions configures RelayProbe. Attempts is the number of sessions (default 1), each with one external recipient.
// Rcpt is the first recipient (default <victim@example.com>). Later recipients are in subdomains of that domain,
// because repeated attempts at one domain look like a user who has not authenticated.
type RelayOptions struct {
	Talk
	Attempts int
	Rcpt     string
}

// RelayProbe tests whether the server is an open relay. In the result, Accepted and Rejected count recipients.
func RelayProbe(ctx context.Context, h *Host, from netip.Addr, to netip.AddrPort, o RelayOptions) Result {
	o.Rcpt = cmp.Or(o.Rcpt, "<victim@example.com>")
	recipients := []string{o.Rcpt}
	for i := 1; i < o.Attempts; i++ {
		recipients = append(recipients, strings.Replace(o.Rcpt, "@", fmt.Sprintf("@d%d.", i), 1))
	}

	return RunDictionaryAttack(ctx, h, from, to, DictionaryOptions{
		Talk:       o.Talk,
		Recipients: len(recipients),
		PerSession: 1,
		Rcpt:       recipients,
	})
}

// SASLOptions configures a brute-force attack. Attempts is the total number of logins (default 10), and PerSession is
// the number per session (default 3). The client cycles through the names in Users, which are sent verbatim (default
// guess1@example.org and so on), with the given Password (default "wrong"). Mechanism is LOGIN (the default) or PLAIN.
type SASLOptions struct {
	Talk
	Attempts   int
	PerSession int
	Users      []string
	Password   string
	Mechanism  string
	Pause      time.Duration // delay between sessions
}

// RunSASLBruteForce runs a brute-force attack with SMTP AUTH. In the result, Accepted counts successful logins and
// Rejected failed ones. A port that does not offer AUTH rejects every attempt with 503.
func RunSASLBruteForce(ctx context.Context, h *Host, from netip.Addr, to netip.AddrPort, o SASLOptions) Result {
	o = o.withDefaults()
	c := newClient(h, from, to, o.Talk)
	for tried := 0; tried < o.Attempts && c.shouldContinue(ctx); {
		nextUser := func(i int) string { return o.user(tried + i) }
		n := c.tryLogins(ctx, min(o.PerSession, o.Attempts-tried), o, nextUser)
		tried += max(n, 1)
		sleepContext(ctx, o.Pause)
	}
	return c.result()
}

func (o SASLOptions) withDefaults() SASLOptions {
	o.Attempts = cmp.Or(o.Attempts, 10)
	o.PerSession = cmp.Or(o.PerSession, 3)
	o.Password = cmp.Or(o.Password, "wrong")
	return o
}

func (o SASLOptions) user(i int) string {
	if len(o.Users) > 0 {
		return o.Users[i%len(o.Users)]
	}
	return fmt.Sprintf("guess%d@example.org", i+1)
}

// tryLogins tries up to n user names in one session and returns how many got a reply. A successful login ends the
// session, because SMTP does not allow a second AUTH after it.
func (c *client) tryLogins(ctx context.Context, n int, o SASLOptions, user func(int) string) int {
	s := c.connect(ctx)
	if s == nil || !c.readGreeting(ctx, s) {
		return 0
	}
	if c.sendCommand(ctx, s, "EHLO "+c.opts.Helo) == 0 {
		return 0
	}

	for i := range n {
		code := c.login(ctx, s, o.Mechanism, user(i), o.Password)
		if code == 0 {
			return i
		}
		c.countReply(code)
		if code == 235 {
			s.quit()
			return i + 1
		}
	}
	s.quit()
	return n
}

// login performs one AUTH exchange and returns the final reply code.
func (c *client) login(ctx context.Context, s *session, mechanism, user, password string) int {
	b64 := base64.StdEncoding.EncodeToString
	if strings.EqualFold(mechanism, "PLAIN") {
		return c.sendCommand(ctx, s, "AUTH PLAIN "+b64([]byte("\x00"+user+"\x00"+password)))
	}

	for _, line := range []string{"AUTH LOGIN", b64([]byte(user))} {
		if code := c.sendCommand(ctx, s, line); code != 334 {
			return code
		}
	}
	return c.sendCommand(ctx, s, b64([]byte(password)))
}

// PregreetOptions configures Pregreet. Attempts is the number of sessions (default 1). Text is what the client sends in
// each session before the server's greeting (default: an EHLO command).
type PregreetOptions struct {
	Talk
	Attempts int
	Text     string
}

// Pregreet sends a command before the server's greeting, and then tries the recipient user1@example.org, which is
// counted in Accepted or Rejected. A plain smtpd tolerates the pregreet, but postscreen in enforce mode does not.
func Pregreet(ctx context.Context, h *Host, from netip.Addr, to netip.AddrPort, o PregreetOptions) Result {
	if o.Text == "" {
		o.Text = "EHLO " + o.withDefaults().Helo + "\r\n"
	}

	c := newClient(h, from, to, o.Talk)
	for range max(o.Attempts, 1) {
		if !c.shouldContinue(ctx) {
			break
		}
		c.pregreet(ctx, o.Text)
	}
	return c.result()
}

func (c *client) pregreet(ctx context.Context, text string) {
	s := c.connect(ctx)
	if s == nil {
		return
	}

	c.lastSentAt = time.Now()
	if err := s.write(text); err != nil {
		c.failSession(ctx, s, err)
		return
	}
	c.recordOffence()

	// Read the greeting, and then the reply to each line that was sent early.
	if !c.readGreeting(ctx, s) {
		return
	}
	for range strings.Count(text, "\n") {
		if _, _, err := s.readReply(); err != nil {
			c.failSession(ctx, s, err)
			return
		}
	}

	if c.sendCommand(ctx, s, "MAIL FROM:"+c.opts.From) == 0 {
		return
	}
	code := c.sendCommand(ctx, s, "RCPT TO:<"+userAddress(1)+">")
	if code != 0 {
		c.countReply(code)
		s.quit()
	}
}

// LegitimateOptions configures SendLegitimateMail. Messages is the number of messages (default 1), and Interval is the
// delay between them. The To field lists the recipients without angle brackets (default user1@example.org), and Unknown
// is the number of nonexistent recipients to add. If User and Password are set, the client logs in first, as port 587
// requires. Body is sent verbatim except for dot-stuffing.
type LegitimateOptions struct {
	Talk
	Messages int
	Interval time.Duration
	To       []string
	Unknown  int
	User     string
	Password string
	Body     string
}

// LegitimateResult is the result of SendLegitimateMail. Its Accepted and Rejected fields count messages.
type LegitimateResult struct {
	Result
	Latencies []time.Duration // for each accepted message, the time from connect to the final reply
}

// Quantile returns the q-quantile of the latencies, for q between 0 and 1. It returns 0 if there are no latencies.
func (r LegitimateResult) Quantile(q float64) time.Duration {
	if len(r.Latencies) == 0 {
		return 0
	}
	sorted := slices.Sorted(slices.Values(r.Latencies))
	i := int(math.Ceil(q*float64(len(sorted)))) - 1
	return sorted[min(max(i, 0), len(sorted)-1)]
}

// SendLegitimateMail delivers mail like a well-behaved sender, with one session per message. A message counts as
// Accepted if the server accepted it, and as Rejected if the server rejected the sender, the login, all recipients or
// the content. If the connection fails instead, another field of the result, such as ConnectTimeouts, counts the
// failure.
func SendLegitimateMail(ctx context.Context, h *Host, from netip.Addr, to netip.AddrPort,
	o LegitimateOptions) LegitimateResult {
	if len(o.To) == 0 {
		o.To = []string{userAddress(1)}
	}

	c := newClient(h, from, to, o.Talk)
	var result LegitimateResult
	for i := range max(o.Messages, 1) {
		if i > 0 {
			sleepContext(ctx, o.Interval)
		}
		if !c.shouldContinue(ctx) {
			break
		}
		took := c.deliver(ctx, o, i)
		if took > 0 {
			result.Latencies = append(result.Latencies, took)
		}
	}
	result.Result = c.result()
	return result
}

// deliver sends one message and returns how long that took, or 0 if the message was not accepted.
func (c *client) deliver(ctx context.Context, o LegitimateOptions, n int) time.Duration {
	start := time.Now()
	s := c.connect(ctx)
	if s == nil || !c.readGreeting(ctx, s) {
		return 0
	}

	if c.sendCommand(ctx, s, "EHLO "+c.opts.Helo) == 0 {
		return 0
	}

	// The abort function records the reply code that ended the transaction, and sends QUIT. Code 0 means that the
	// session has already failed and the failure has been recorded.
	abort := func(code int) time.Duration {
		if code != 0 {
			c.countReply(code)
			s.quit()
		}
		return 0
	}

	if o.User != "" {
		if code := c.login(ctx, s, "PLAIN", o.User, o.Password); code != 235 {
			return abort(code)
		}
	}
	if code := c.sendCommand(ctx, s, "MAIL FROM:"+c.opts.From); code/100 != 2 {
		return abort(code)
	}

	rcpt := slices.Clone(o.To)
	for i := range o.Unknown {
		rcpt = append(rcpt, fmt.Sprintf("left%d.%d@example.org", n, i))
	}
	var accepted, last int
	for _, to := range rcpt {
		last = c.sendCommand(ctx, s, "RCPT TO:<"+to+">")
		if last == 0 {
			return 0
		}
		if last/100 == 2 {
			accepted++
		}
	}
	if accepted == 0 {
		return abort(last)
	}

	if code := c.sendCommand(ctx, s, "DATA"); code != 354 {
		return abort(code)
	}
	code := c.sendCommand(ctx, s, buildMessage(c.opts, o, n)+".")
	if code/100 != 2 {
		return abort(code)
	}

	took := time.Since(start)
	c.Accepted++
	s.quit()
	return took
}

// buildMessage returns the dot-stuffed text of message n, ending in CR LF.
func buildMessage(t Talk, o LegitimateOptions, n int) string {
	body := o.Body
	if body == "" {
		body = fmt.Sprintf("From: %s\r\nTo: <%s>\r\nSubject: message %d\r\n"+
			"Message-ID: <%d.%d@example.net>\r\n\r\nHello.\r\n",
			t.From, o.To[0], n+1, n+1, time.Now().UnixNano())
	}

	if !strings.HasSuffix(body, "\r\n") {
		body += "\r\n"
	}
	if strings.HasPrefix(body, ".") {
		body = "." + body
	}
	return strings.ReplaceAll(body, "\r\n.", "\r\n..")
}

// RunClients calls fn once for each source, with at most parallel calls at a time, and returns the results in the order
// of sources. If ctx ends before a call starts, its result is the zero value.
func RunClients(ctx context.Context, sources []netip.Addr, parallel int,
	fn func(context.Context, netip.Addr) Result) []Result {
	results := make([]Result, len(sources))
	next := make(chan int)
	var wg sync.WaitGroup
	for range min(max(parallel, 1), len(sources)) {
		wg.Go(func() {
			for i := range next {
				results[i] = fn(ctx, sources[i])
			}
		})
	}

	for i := range sources {
		if contextEnded(ctx) {
			break
		}
		next <- i
	}
	close(next)
	wg.Wait()
	return results
}
