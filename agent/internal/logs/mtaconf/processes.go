package mtaconf

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
)

// Room is how many clients a mail server serves at a time, and what happens to the next one.
type Room struct {
	Server string // its name; empty if no mail server tells
	Limit  int    // 0: there is none, or it is not known
	// Refuses says that the mail server turns away whom it cannot serve. Else he waits in the kernel's queue until a process is free.
	Refuses bool
	Shared  bool // the limit is for the clients of all ports together
}

// RoomAt asks the mail server of this host how many clients it serves at a time on these ports. The zero Room is for a host whose mail
// server does not tell. That is right for OpenSMTPD: when it runs out of file descriptors, it lets clients wait in the kernel's queue
// (smtp_accept in its smtp.c).
func RoomAt(ctx context.Context, ports []uint16, opts DiscoverOptions) (Room, error) {
	opts.defaults()
	r, err := postfixRoom(ctx, ports, opts.Postconf)
	if r.Server != "" || err != nil && !NotInstalled(err) {
		return r, err
	}
	if r := eximRoom(ctx, opts.Exim, opts.Root); r.Server != "" {
		return r, nil
	}
	return sendmailRoom(opts.at("/etc/mail/sendmail.cf")), nil
}

// postfixRoom reads the limits of Postfix (postconf(5) and master(5)). Its server is empty if no service of Postfix has one of the ports.
func postfixRoom(ctx context.Context, ports []uint16, postconf string) (Room, error) {
	services, err := privsep.Output(ctx, postconf, "-M") // since Postfix 2.9
	if err != nil {
		return Room{}, err
	}
	usual, err := number(privsep.Output(ctx, postconf, "-h", "default_process_limit"))
	if err != nil {
		return Room{}, err
	}
	r, screened := parseServices(services, ports, usual)
	if !screened {
		return r, nil
	}
	// So many may wait until postscreen has checked them; the next gets the answer 421. While there are fewer clients than that and than smtpd
	// processes, nobody waits for an smtpd, so postscreen_post_queue_limit does not matter.
	n, err := number(privsep.Output(ctx, postconf, "-x", "-h", "postscreen_pre_queue_limit")) // since Postfix 2.10
	r.Limit = lower(r.Limit, n)
	return r, err
}

func number(text string, err error) (int, error) {
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(strings.TrimSpace(text))
}

// lower returns the lower one of two limits, of which 0 is none.
func lower(a, b int) int {
	if a == 0 || b == 0 {
		return max(a, b)
	}
	return min(a, b)
}

// portNames are those of /etc/services.
var portNames = map[string]uint16{"smtp": 25, "submission": 587, "smtps": 465, "submissions": 465, "urd": 465}

// portOf is the port of a service of type inet: [ADDRESS:]PORT.
func portOf(service string) (port uint16, ok bool) {
	name := service[strings.LastIndex(service, ":")+1:]
	if p, err := strconv.ParseUint(name, 10, 16); err == nil {
		return uint16(p), true
	}
	port, ok = portNames[name]
	return port, ok
}

// parseServices reads the lines of master.cf (master(5)): service, type, private, unprivileged, chroot, wakeup, maxproc, command. If several
// services have the ports, the one with the fewest processes counts. Screened says that postscreen has one of the ports. It takes all clients
// at once, and hands them to the smtpd of the type "pass".
func parseServices(services string, ports []uint16, usual int) (r Room, screened bool) {
	limits := map[string]int{}
	for line := range strings.Lines(services) {
		f := strings.Fields(line)
		if len(f) < 8 || f[7] != "smtpd" && f[7] != "postscreen" {
			continue
		}
		n, err := strconv.Atoi(f[6])
		if err != nil {
			n = usual
		}
		kind := f[1]
		if kind == "inet" {
			if port, ok := portOf(f[0]); !ok || !slices.Contains(ports, port) {
				continue
			}
			r.Server = "Postfix"
			if f[7] == "postscreen" {
				screened = true
				continue
			}
		}
		limits[kind] = lower(limits[kind], max(n, 0))
	}
	r.Limit = limits["inet"]
	if screened {
		r.Server, r.Refuses = "postscreen", true
		r.Limit = lower(r.Limit, limits["pass"])
	}
	return r, screened
}

const eximDefault = 20 // smtp_accept_max

// eximLimit is a line of Exim's config, or of its answer to -bP.
var eximLimit = regexp.MustCompile(`(?m)^[ \t]*(smtp_accept_max|smtp_accept_reserve)[ \t]*=[ \t]*(\S+)`)

// eximRoom reads the limit of Exim, without the places that it keeps for smtp_reserve_hosts. A client above it gets the answer 421 (Exim's
// specification, chapter 14, smtp_accept_max). If Exim does not answer, which the sandbox of the agent's unit may cause, its config is read.
func eximRoom(ctx context.Context, programs []string, root string) Room {
	text, installed := "", false
	for _, program := range programs {
		answer, err := privsep.Output(ctx, program, "-bP", "smtp_accept_max", "smtp_accept_reserve")
		if installed = installed || !NotInstalled(err); err == nil {
			text = answer
			break
		}
	}
	if !installed {
		return Room{}
	}
	for _, path := range EximConfigs {
		if text != "" {
			break
		}
		b, _ := os.ReadFile(filepath.Join(root, path))
		text = string(b)
	}
	r := Room{Server: "Exim", Limit: eximDefault, Refuses: true, Shared: true}
	reserved := 0
	for _, m := range eximLimit.FindAllStringSubmatch(text, -1) {
		n, err := strconv.Atoi(m[2])
		switch {
		case err != nil: // a macro, which only Exim can read
		case m[1] == "smtp_accept_max":
			r.Limit = n
		default:
			reserved = n
		}
	}
	if r.Limit > reserved {
		r.Limit -= reserved
	}
	return r
}

// sendmailLimit is a line of sendmail.cf.
var sendmailLimit = regexp.MustCompile(`(?m)^O[ \t]+MaxDaemonChildren[ \t]*=[ \t]*(\d+)`)

// sendmailRoom reads the limit of Sendmail. By default it has none. When it is reached, Sendmail closes its ports, and clients are refused
// (MaxDaemonChildren in its Installation and Operation Guide).
func sendmailRoom(path string) Room {
	b, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return Room{}
	}
	r := Room{Server: "Sendmail", Refuses: true, Shared: true}
	if m := sendmailLimit.FindSubmatch(b); m != nil {
		r.Limit, _ = strconv.Atoi(string(m[1]))
	}
	return r
}
