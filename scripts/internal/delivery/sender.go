//go:build linux

package delivery

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"math"
	"os"
	"regexp"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
)

// This file runs the sending mail server of a delivery test: Postfix, Exim or OpenSMTPD. Their real retry intervals are
// minutes to hours, so a job divides them by its Scale. Where a server has no setting for that, runQueue starts the
// retries with commands, or the server runs with a scaled clock. Its log shows when it has finished with a recipient.

// eximSender is the format of a sending Exim's configuration, with the routing and the retry rule of Exim's default.
// The arguments are the six times in that rule, which is "F,2h,15m; G,16h,1h,1.5; F,4d,6h" without scaling.
const eximSender = `primary_hostname = ` + senderName + `
daemon_smtp_ports = 25 : 587
log_file_path = /var/log/exim/%%slog
tls_certificate = /etc/exim4/mx.pem
tls_advertise_hosts =
keep_environment =
acl_smtp_rcpt = accept

begin routers
bounces:
  driver = redirect
  domains = example.net
  data = :blackhole:
dnslookup:
  driver = dnslookup
  transport = remote_smtp

begin transports
remote_smtp:
  driver = smtp
  # The root file system has no CA certificates.
  tls_verify_certificates =

begin retry
* * F,%s,%s; G,%s,%s,1.5; F,%s,%s
`

const openSMTPDSender = `action bounces mda "/bin/cat >/dev/null" virtual { "@" = vmail }
action send relay
match for domain example.net action bounces
match for any action send
`

// openSMTPDRetry resumes the routes that OpenSMTPD has suspended after a failure, and retries all mail.
const openSMTPDRetry = `smtpctl show routes | while IFS=. read -r id rest; do smtpctl resume route "$id"; done
smtpctl schedule all`

// startSender starts the sending server, with its stock retry intervals divided by the scale. So is the queue lifetime
// of Postfix and Exim. The server discards its bounces.
func (r *rig) startSender(ctx context.Context) (err error) {
	if r.Scale > 1 {
		// OpenSMTPD has no setting for the connect timeout, and Exim ignores its own with TCP Fast Open. The kernel now
		// sends SYNs after 0, 1 and 2 s, and gives up after 4 s. Before Linux 6.5, it sends two and gives up after 3 s.
		_ = r.senderHost.Sysctl("net/ipv4/tcp_syn_linear_timeouts", "1")
		if err := r.senderHost.Sysctl("net/ipv4/tcp_syn_retries", "1"); err != nil {
			return err
		}
	}

	scaled := func(d time.Duration) string { return fmt.Sprintf("%.0fs", r.scaled(d).Seconds()) }
	options := lab.Options{Hostname: senderName}
	files := map[string]string{}
	switch r.Sender {
	case Postfix:
		options = harness.Scale(r.Scale).PostfixSender(senderName, cmp.Or(r.Lifetime, QueueLifetime))
	case Exim:
		files["conf/exim4.conf"] = fmt.Sprintf(eximSender,
			scaled(2*time.Hour), scaled(15*time.Minute), scaled(16*time.Hour), scaled(time.Hour),
			scaled(4*day), scaled(6*time.Hour))
	case OpenSMTPD:
		options.Extra = openSMTPDSender
		if r.Lifetime > 0 {
			options.Extra += fmt.Sprintf("queue ttl %.0fs\n", r.Lifetime.Seconds())
		}
	}

	if r.hasScaledClock() {
		files["conf/preload.so"], err = r.buildScaledClock(ctx)
		if err != nil {
			return err
		}
	}

	r.sender, err = r.startServer(ctx, r.senderHost, r.Sender, options, files)
	return err
}

// runQueue starts the retries that the sender's configuration cannot shorten, until ctx ends. If a command fails, the
// mail stays queued, which the result shows.
func (r *rig) runQueue(ctx context.Context) {
	if r.Scale == 1 || r.hasScaledClock() {
		return
	}

	switch r.Sender {
	case Exim:
		for ctx.Err() == nil {
			harness.Sleep(ctx, r.scaled(30*time.Minute)) // Debian's interval
			_, _ = r.sender.Run("exim4", "-q")
		}
	case OpenSMTPD: // its intervals grow by about 400 s with each attempt
		for attempt := 1; ctx.Err() == nil; attempt++ {
			harness.Sleep(ctx, r.scaled(time.Duration(attempt)*400*time.Second))
			_, _ = r.sender.Run("sh", "-c", openSMTPDRetry)
		}
	}
}

// submit passes messages to the sender in one connection, as a mailing list manager does.
func (r *rig) submit(ctx context.Context, messages ...[]string) error {
	var commands []string
	for _, recipients := range messages {
		commands = append(commands, "MAIL FROM:<news@example.net>")
		for _, address := range recipients {
			commands = append(commands, "RCPT TO:<"+address+">")
			isGood := isValid(address) && address != spamRecipient
			if isGood || !r.HasStream() {
				r.submitted[address] = time.Now()
			}
		}
		header := "From: news@example.net\r\nTo: " + recipients[0] + "\r\nSubject: News\r\n"
		commands = append(commands, "DATA", header+"\r\nHello.\r\n.")
	}
	return harness.Submit(ctx, r.senderHost, commands)
}

// finalStatusLines matches the log line with which each sender removes a recipient from its queue.
var finalStatusLines = map[string]*regexp.Regexp{
	Postfix:   regexp.MustCompile(` to=<(?P<to>\S+)>.* status=(?P<status>sent|bounced)`),
	Exim:      regexp.MustCompile(` (?P<status>=>|->|\*\*) (?P<to>[\w@.]+)`),
	OpenSMTPD: regexp.MustCompile(` to=<(?P<to>\S+)>.* (?:result="|stat=Envelope )(?P<status>Ok|PermFail|expired)`),
}

// Postfix logs the expiry of a message without a recipient. The deferral before it has the same queue ID.
var deferralOrExpiryLine = regexp.MustCompile(`\]: (\w+): (?:to=<(user\S+)>.* status=deferred|\S+ status=expired)`)

// bounceStatuses are the statuses in finalStatusLines that mean a bounce, for Postfix, Exim and OpenSMTPD.
var bounceStatuses = []string{"bounced", "**", "PermFail", "expired"}

// readSenderLog adds the new lines of the sender's log to r.finished.
func (r *rig) readSenderLog() {
	file, err := os.Open(r.sender.LogPath())
	if err != nil {
		return // all mail counts as queued
	}
	defer file.Close()

	log, _ := io.ReadAll(io.NewSectionReader(file, int64(r.senderLogRead), math.MaxInt32))
	end := bytes.LastIndexByte(log, '\n') + 1 // the last line may be incomplete
	lines := string(log[:end])
	r.senderLogRead += end

	pattern := finalStatusLines[r.Sender]
	for _, match := range pattern.FindAllStringSubmatch(lines, -1) {
		recipient := match[pattern.SubexpIndex("to")]
		r.finished[recipient] = match[pattern.SubexpIndex("status")]
	}

	for _, match := range deferralOrExpiryLine.FindAllStringSubmatch(lines, -1) {
		queueID, recipient := match[1], match[2]
		if recipient != "" {
			r.deferred[queueID] = recipient
		} else {
			r.finished[r.deferred[queueID]] = "bounced"
		}
	}
}
