//go:build linux

package harness

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
)

// This file simulates many legitimate servers that have mail queued for the receiver, as after an outage. Backlog.Start
// queues the mail and puts it on hold, Queues.Flush releases all of it at once, and Queues.Count reports what has
// arrived. The senders are real Postfix SMTP clients, so they open connections and retry as real servers do.

const (
	// MaxQueues is the highest number of senders in a Backlog. Each has its own /24.
	MaxQueues = 64

	// OtherAccounts is the number of accounts that get no mail from a Backlog. Each message goes to its own account
	// after these.
	OtherAccounts = 1000

	queueRTT = 60 * time.Millisecond
)

var queuePrefix = netip.MustParsePrefix("198.19.64.0/18")

// QueueAddr returns the address of the n-th sender of a Backlog.
func QueueAddr(n int) netip.Addr {
	b := queuePrefix.Addr().As4()
	b[2] += byte(n)
	b[3] = 1
	return netip.AddrFrom4(b)
}

// QueueName returns the name that DNS must have for QueueAddr(n).
func QueueName(n int) string { return fmt.Sprintf("mail.queue%d.example", n) }

// A Backlog is the mail that real Postfix senders have queued for port 25 of lab.MX4.
type Backlog struct {
	Senders   int
	PerSender int  // messages
	Serial    bool // each sender uses one connection at a time, instead of the stock 5 to 20
}

// Messages returns the number of messages of all senders.
func (b Backlog) Messages() int { return b.Senders * b.PerSender }

// Accounts returns the number of accounts that the receiver must have.
func (b Backlog) Accounts() int { return OtherAccounts + b.Messages() }

func (b Backlog) String() string {
	return fmt.Sprintf("%d Postfix queues of %d messages", b.Senders, b.PerSender)
}

func backlogRecipient(n int) string { return fmt.Sprintf("user%d@example.org", OtherAccounts+1+n) }

// Queues are the running senders of a Backlog. They are transports of one Postfix, which keeps the concurrency, the
// suspended destinations and the cached connections of each transport apart.
type Queues struct {
	*lab.Postfix
	backlog     Backlog
	receiverDir string
}

// Start starts the senders on a new host behind the router, with their mail on hold. They can send until ctx ends.
// receiverDir is the working directory of the receiving server.
func (b Backlog) Start(ctx context.Context, l *lab.Lab, router *lab.Host, receiverDir string) (*Queues, error) {
	host, err := l.NewHost("queues")
	if err != nil {
		return nil, err
	}
	if err := LinkWithDelay(ctx, host, router, queuePrefix, queueRTT); err != nil {
		return nil, err
	}
	// Retransmit a SYN after 1, 3, 7 and 15 s, as kernels without this setting do.
	_ = host.Sysctl("net/ipv4/tcp_syn_linear_timeouts", "0")

	root, err := lab.Root(ctx, lab.CacheDir(), lab.KindPostfix, nil)
	if err != nil {
		return nil, err
	}
	postfix, err := lab.StartPostfix(ctx, host, root, filepath.Join(l.Dir(), "queues"), b.options())
	if err != nil {
		return nil, err
	}

	var commands []string
	body := strings.Repeat(strings.Repeat("x", 78)+"\r\n", 125) // 10 kB
	message := "Subject: News\r\n\r\n" + body + "."
	for n := range b.Messages() {
		from := fmt.Sprintf("MAIL FROM:<news@%s>", QueueName(n%b.Senders))
		commands = append(commands, from, "RCPT TO:<"+backlogRecipient(n)+">", "DATA", message)
	}
	return &Queues{postfix, b, receiverDir}, Submit(ctx, host, commands)
}

// options configures a Postfix that holds all new mail, and has one transport for each sender. The domain of a
// message's sender address selects the transport, which has its own source address and HELO name.
func (b Backlog) options() lab.Options {
	settings := map[string]string{
		"virtual_mailbox_domains":                 "",
		"in_flow_delay":                           "0",
		"smtpd_sender_restrictions":               "check_sender_access static:HOLD",
		"sender_dependent_default_transport_maps": "texthash:/etc/postfix/transports",
	}
	if b.Serial {
		settings["default_destination_concurrency_limit"] = "1"
	}

	addTransports := func(files map[string]string) {
		const service = "queue%d unix - - n - - smtp -o smtp_bind_address=%s -o smtp_helo_name=%s\n"
		for n := range b.Senders {
			files["conf/master.cf"] += fmt.Sprintf(service, n, QueueAddr(n), QueueName(n))
			files["conf/transports"] += fmt.Sprintf("@%s queue%d:[%s]\n", QueueName(n), n, lab.MX4)
		}
	}
	return lab.Options{Hostname: "mail.example.net", Main: settings, Edit: addTransports}
}

// Flush starts an attempt for each message that is on hold or deferred.
func (q *Queues) Flush() error {
	_, err := q.Run("sh", "-c", "postsuper -H ALL && postqueue -f")
	return err
}

// QueueCounts are numbers of messages of a Backlog.
type QueueCounts struct {
	Attempted    int // the first attempt has ended
	FirstAttempt int // the first attempt has succeeded
	Duplicated   int // the mailbox has more than one copy
	Undelivered  int // not sent according to the sender, or not in the mailbox
}

// attemptLine matches the log line of a delivery attempt, and captures the recipient and the status, such as "sent".
var attemptLine = regexp.MustCompile(` to=<(\S+)>.* status=(\w+)`)

// Count reads the senders' log and the mailboxes.
func (q *Queues) Count() QueueCounts {
	log, _ := os.ReadFile(q.LogPath()) // without it, all mail counts as undelivered
	attempts := map[string]int{}
	sent := map[string]bool{}
	for _, match := range attemptLine.FindAllStringSubmatch(string(log), -1) {
		to, status := match[1], match[2]
		attempts[to]++
		sent[to] = status == "sent"
	}

	var counts QueueCounts
	for n := range q.backlog.Messages() {
		to := backlogRecipient(n)
		copies := len(Mailbox(q.receiverDir, to))
		if attempts[to] > 0 {
			counts.Attempted++
		}
		if attempts[to] == 1 && sent[to] {
			counts.FirstAttempt++
		}
		if copies > 1 {
			counts.Duplicated++
		}
		if copies == 0 || !sent[to] {
			counts.Undelivered++
		}
	}
	return counts
}

// Drain retries the deferred mail for up to a minute, because a duplicate arrives only with a retry. It returns the
// final counts.
func (q *Queues) Drain(ctx context.Context) (QueueCounts, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	for q.Count().Undelivered > 0 && ctx.Err() == nil {
		if err := q.Flush(); err != nil {
			return QueueCounts{}, err
		}
		Sleep(ctx, 4*time.Second)
	}
	Sleep(ctx, 2*time.Second) // a second copy may be in the receiver's queue
	return q.Count(), nil
}
