package tail

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// DiscoverOptions says where to look. Zero values mean the defaults; tests set them.
type DiscoverOptions struct {
	Root       string   // in front of every default path; default: none
	Postconf   string   // name or path of postconf; default "postconf"
	Doveconf   string   // default "doveconf"
	Exim       []string // default exim4, exim
	Journalctl []string // how journalctl is called; default {"journalctl"}
	Files      []string // to which syslog daemons write the lines of mail servers, the most usual first; default syslogFiles
	Now        func() time.Time
	Others     []Found // logs of programs that this package does not know: they are taken if they are there
}

// syslogFiles are the files for mail in the syslog configs of Debian and Ubuntu, RHEL and Slackware, openSUSE, docker-mailserver,
// Zimbra, Cyrus and iRedMail, which has a file for each service of Dovecot.
var syslogFiles = []string{"/var/log/mail.log", "/var/log/maillog", "/var/log/mail", "/var/log/mail/mail.log", "/var/log/mail.info", "/var/log/zimbra.log", "/var/log/imapd.log",
	"/var/log/dovecot.log", "/var/log/dovecot/dovecot.log", "/var/log/dovecot/imap.log", "/var/log/dovecot/pop3.log", "/var/log/dovecot/sieve.log"}

// allFiles have the syslog lines of all programs. Alpine and small systems have no other file.
var allFiles = []string{"/var/log/messages", "/var/log/syslog"}

func (o *DiscoverOptions) defaults() {
	o.Postconf = cmp.Or(o.Postconf, "postconf")
	o.Doveconf = cmp.Or(o.Doveconf, "doveconf")
	if o.Exim == nil {
		o.Exim = []string{"exim4", "exim"}
	}
	if len(o.Journalctl) == 0 {
		o.Journalctl = []string{"journalctl"}
	}
	if len(o.Files) == 0 {
		for _, p := range syslogFiles {
			o.Files = append(o.Files, o.at(p))
		}
	}
	if o.Now == nil {
		o.Now = time.Now
	}
}

func (o *DiscoverOptions) at(path string) string { return filepath.Join(o.Root, path) }

// Found is one input to follow: File, the log of Container, or the journal of Units.
type Found struct {
	File      string // a path or a pattern
	Container string
	Units     []string
	Users     []string // as whom Units write, if no other mail server does; they make a journal of their own
	Wrote     []string // those of Units that have records in the journal
	Why       string   // for people
}

// Left is a log that was found and will not be read.
type Left struct{ What, Why string }

// Discovered is the result of Discover.
type Discovered struct {
	Inputs   []Found // at least one
	Left     []Left
	Notes    []string // good to know
	Warnings []string // to be mended
}

// Open returns the inputs.
func (d Discovered) Open(fo FileOptions, g GlobOptions, jo JournalOptions) (list []Input) {
	for _, f := range d.Inputs {
		list = append(list, f.Open(fo, g, jo))
	}
	return list
}

// Unread returns what was found and is read by none of the inputs with the given IDs.
func (d Discovered) Unread(ids []string) (list []Found) {
	for _, f := range d.Inputs {
		if !slices.ContainsFunc(ids, f.readBy) && (f.Container != "" || len(f.Wrote) > 0 || anyFile(f.File)) {
			list = append(list, f)
		}
	}
	return list
}

// readBy says whether an input reads at least a part of what was found.
func (f Found) readBy(id string) bool {
	kind, what, _ := strings.Cut(id, ":")
	switch kind {
	case "syslog", "stdin": // nobody knows what comes there
		return true
	case "docker":
		return f.Container == what
	case "journal":
		return len(f.Wrote) > 0 && (what == MailJournal || slices.ContainsFunc(f.Wrote, func(u string) bool {
			ok, _ := filepath.Match(what, u)
			return ok || u == what || u == what+".service"
		}))
	case "file":
		match, _ := filepath.Match(what, f.File)
		return f.File != "" && (match || sameFile(what, f.File))
	}
	return false
}

func (f *Found) at(opts *DiscoverOptions) string {
	if f.File == "" {
		return ""
	}
	return opts.at(f.File)
}

// Name is the ID of the input.
func (f Found) Name() string { return f.Open(FileOptions{}, GlobOptions{}, JournalOptions{}).ID() }

// Open returns the input.
func (f Found) Open(fo FileOptions, g GlobOptions, jo JournalOptions) Input {
	switch {
	case IsGlob(f.File):
		g.File = fo
		return NewGlob(f.File, g)
	case f.File != "":
		return NewFile(f.File, fo)
	case f.Container != "":
		return NewContainer(f.Container, ContainerOptions{File: fo, Journal: jo, Marks: g.Marks})
	}
	if f.Users != nil {
		jo.Users = f.Users
		return NewJournal(f.Units, jo)
	}
	jo.Name = cmp.Or(jo.Name, MailJournal) // not the units: they may be others the next time
	return NewJournal(f.Units, jo)
}

// MailJournal is what the journal of the mail servers' units is called, in the config and in the input's ID.
const MailJournal = "mail"

const forgeable = "any local user can write lines into %s through syslog (logger -t postfix/smtpd): maillog_file in Postfix's main.cf avoids that for Postfix"

// staleAfter is how long a file must have been silent for the journal to be taken instead if that has the same mail server.
const staleAfter = 24 * time.Hour

// Discover finds the logs of all mail servers of this host. Each mail server is read from one place: the file that it writes
// itself, else the file that syslog writes, else the journal. If its file is no longer written and the journal is, the journal is
// read.
//
// It runs postconf, doveconf, exim and journalctl, for at most 5 s each. The error is ctx's.
func Discover(ctx context.Context, opts DiscoverOptions) (Discovered, error) {
	opts.defaults()
	s := &finder{opts: &opts, covered: map[int]string{}}
	var own []ownLog
	own, s.Warnings = ownLogs(ctx, &opts)
	for _, l := range own {
		s.own(l, false)
	}
	j := journalUnits(ctx, opts.Journalctl, opts.at("/run/systemd/journal"))
	if j.err != nil {
		s.Warnings = append(s.Warnings, fmt.Sprintf("could not ask the journal for its units: %v", j.err))
	}
	for _, path := range opts.Files {
		s.syslogFile(ctx, path, j, false)
	}
	for _, path := range allFiles {
		s.syslogFile(ctx, opts.at(path), j, true)
	}
	s.leftovers(j)
	s.containers()
	s.journal(j)
	for _, f := range opts.Others {
		if f.File != "" && anyFile(opts.at(f.File)) || f.File == "" && slices.ContainsFunc(j.others, func(u string) bool { return slices.Contains(f.Units, u) }) {
			f.File, f.Wrote = f.at(&opts), f.Units
			s.Inputs = append(s.Inputs, f)
		}
	}
	if len(s.Inputs) == 0 {
		s.Inputs = []Found{{File: opts.Files[0], Why: "there is neither a log of a mail server nor a systemd journal; waiting for this file to appear"}}
	}
	return s.Discovered, ctx.Err()
}

// finder is one search for logs.
type finder struct {
	Discovered
	opts    *DiscoverOptions
	covered map[int]string // the file from which a mail server is read
	probes  []*probe       // of the syslog files that are read
	old     []ownLog       // files in usual places that were silent for long
}

func (s *finder) leave(what, why string, a ...any) {
	s.Left = append(s.Left, Left{what, fmt.Sprintf(why, a...)})
}

// own takes the file that a mail server writes itself. A silent file in a usual place may be left from before the mail server was
// set to use syslog. It is only taken if there is nothing else: then leftovers calls own with last.
func (s *finder) own(l ownLog, last bool) {
	why := daemons[l.who].name + " writes it itself"
	empty := false // then another file may have the lines: syslog may write to this one too
	if l.why != "" {
		why += " (" + l.why + ")"
	} else if fi, err := os.Stat(l.path); err == nil {
		if !last && s.opts.Now().Sub(fi.ModTime()) > staleAfter {
			s.old = append(s.old, l)
			return
		}
		empty = fi.Size() == 0
	}
	if i := slices.IndexFunc(s.Inputs, func(f Found) bool { return sameFile(f.File, l.path) }); i >= 0 { // two write to one file
		s.Inputs[i].Why += ", and " + why
	} else {
		s.Inputs = append(s.Inputs, Found{File: l.path, Why: why})
	}
	if s.covered[l.who] == "" && !empty {
		s.covered[l.who] = l.path
	}
}

// leftovers takes or leaves the silent files that own has put aside.
func (s *finder) leftovers(j journalState) {
	for _, l := range s.old {
		switch at := s.covered[l.who]; {
		case at != "" && !slices.ContainsFunc(s.old, func(o ownLog) bool { return o.path == at }):
			s.leave(l.path, "silent for long; %s is read from %s", daemons[l.who].name, at)
		case at == "" && len(j.units[l.who]) > 0:
			s.leave(l.path, "silent for long; %s writes to the journal", daemons[l.who].name)
		default:
			s.own(l, true)
		}
	}
}

// syslogFile takes a file of the syslog daemon if it has lines of a mail server that is not read elsewhere. A file with
// everything is only read for mail servers that no other file has.
func (s *finder) syslogFile(ctx context.Context, path string, j journalState, everything bool) {
	fi, err := os.Stat(path)
	if err != nil || fi.IsDir() || slices.ContainsFunc(s.Inputs, func(f Found) bool { return sameFile(f.File, path) }) ||
		slices.ContainsFunc(s.old, func(l ownLog) bool { return l.path == path }) {
		return
	}
	p := lookInto(path)
	if p.err != nil {
		if !everything {
			s.leave(path, "%s", describe(p.err))
		}
		return
	}
	var takes, twice, moved []string
	for _, who := range p.writers() {
		name := daemons[who].name
		switch {
		case s.covered[who] != "" && (everything || s.readElsewhere(p, who)):
			twice = append(twice, name+" is read from "+s.covered[who])
		case s.journalIsNewer(ctx, p, j, who):
			moved = append(moved, name)
		default:
			takes = append(takes, name)
			if s.covered[who] == "" {
				s.covered[who] = path
			}
		}
	}
	age := s.opts.Now().Sub(p.mtime)
	switch {
	case len(takes) > 0:
		s.probes = append(s.probes, p)
		s.Inputs = append(s.Inputs, Found{File: path, Why: "syslog writes there what comes from " + and(takes)})
		if slices.Contains(takes, daemons[postfix].name) {
			s.Notes = append(s.Notes, fmt.Sprintf(forgeable, path))
		}
		if age > 7*24*time.Hour {
			s.Warnings = append(s.Warnings, fmt.Sprintf("%s was last written %s ago: if the mail server logs elsewhere by now, name that place in the config (logs:)", path, roughly(age)))
		}
	case len(moved) > 0:
		s.leave(path, "last written %s ago; the journal has what came from %s since", roughly(age), and(moved))
	case len(twice) > 0:
		s.leave(path, "%s", strings.Join(twice, ", "))
	case !everything:
		s.leave(path, "there is no line of a mail server in it")
	}
}

// readElsewhere says whether another file has the lines of a mail server in p, or newer ones.
func (s *finder) readElsewhere(p *probe, who int) bool {
	i := slices.IndexFunc(s.probes, func(o *probe) bool { return o.path == s.covered[who] })
	if i < 0 {
		return true // it writes a file of its own: what it wrote to syslog was before that
	}
	o := s.probes[i]
	return o.has(p, who) || p.has(o, who) || o.mtime.Sub(p.mtime) > staleAfter
}

// journalIsNewer says whether a mail server has stopped writing to a file and writes to the journal. An upgrade of the
// distribution may have removed syslog.
func (s *finder) journalIsNewer(ctx context.Context, p *probe, j journalState, who int) bool {
	if len(j.units[who]) == 0 {
		return false
	}
	age := s.opts.Now().Sub(p.mtime)
	if age < 10*time.Minute { // too fresh to tell
		return false
	}
	last, ok := lastRecord(ctx, s.opts.Journalctl, daemons[who].units)
	if !ok {
		return age > staleAfter
	}
	return last.Sub(p.mtime) > 10*time.Minute
}

// containers takes the logs of those that run mail servers.
func (s *finder) containers() {
	all, err := newDockerFiles(s.opts.Root).list()
	if err != nil {
		s.Warnings = append(s.Warnings, describe(err))
	}
	mail, proxies := mailContainers(all)
	for _, c := range mail {
		why := "the container belongs to a mail server, " + c.project
		if c.leads(mailPorts) {
			why = "the container has port " + and(c.ports)
		}
		if c.log == "" && c.driver != "journald" {
			s.Warnings = append(s.Warnings, describe(unreadable(c)))
			continue
		}
		s.Inputs = append(s.Inputs, Found{Container: c.name, Why: why})
	}
	for _, c := range proxies {
		s.leave("docker:"+c.name, "it has port %s, but is no mail server by its name; those behind it are read", and(c.ports))
	}
}

// journal takes the units of the mail servers that are not read from a file. One that has not written anywhere yet will write to
// the syslog file for mail, if there is one, else to the journal.
func (s *finder) journal(j journalState) {
	if !j.there {
		return
	}
	var wrote, twice []string
	units := unitsOf(func(who int) bool {
		if at := s.covered[who]; at != "" {
			if len(j.units[who]) > 0 {
				twice = append(twice, daemons[who].name+" is read from "+at)
			}
			return false
		}
		wrote = append(wrote, j.units[who]...)
		return len(j.units[who]) > 0 || len(s.probes) == 0
	})
	if len(twice) > 0 {
		s.leave("the same in the journal", "%s", strings.Join(twice, ", "))
	}
	switch {
	case len(units) == 0:
	case len(wrote) == 0:
		s.Inputs = append(s.Inputs, Found{Units: units, Why: "for mail servers that come to write there; none has yet"})
	default:
		s.Inputs = append(s.Inputs, Found{Units: units, Wrote: wrote, Why: "has the lines of " + and(wrote)})
	}
}

// and joins names as a sentence does.
func and(list []string) string {
	if n := len(list); n > 1 {
		return strings.Join(list[:n-1], ", ") + " and " + list[n-1]
	}
	return strings.Join(list, "")
}

// roughly says a duration in its largest unit.
func roughly(d time.Duration) string {
	for _, u := range []struct {
		d    time.Duration
		name string
	}{{24 * time.Hour, "days"}, {time.Hour, "hours"}, {time.Minute, "minutes"}} {
		if d >= 2*u.d {
			return fmt.Sprintf("%d %s", d/u.d, u.name)
		}
	}
	return d.Round(time.Second).String()
}
