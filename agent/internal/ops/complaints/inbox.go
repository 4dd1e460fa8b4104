package complaints

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/known"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/wake"
	"github.com/mxshield/mxshield/agent/internal/logs/logsearch"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
	"github.com/mxshield/mxshield/agent/internal/ops/accounts"
	"github.com/mxshield/mxshield/agent/internal/store"
)

// Inbox takes what users complain about. A complaint counts if the log knows the message. To search the log takes time, so one search is for
// all complaints that wait.
type Inbox struct {
	o    InboxOptions
	kick wake.Bell

	mu      sync.Mutex // guards the fields below
	waiting []*accusation
	checked []*accusation // those of the present search
	said    control.Complaints
}

// An accusation is a complaint that waits for the log.
type accusation struct {
	*Complaint
	letter   logsearch.Letter
	reporter uint64
	back     bool          // the reporter has taken it back; guarded by complaints.mu
	done     chan struct{} // closed when answer and err are set
	answer   control.Complained
	err      error
}

const (
	complaintsKey  = "complaints" // in the state file
	readersKey     = "readers"
	complaintsSave = 5 * time.Minute // how often they are written: a crash loses so much at most
	maxAccusations = 20_000          // that wait
	accusationsNow = 2000            // for one search
	oldestMail     = 30 * 24 * time.Hour
	latelyHere     = 7 * 24 * time.Hour // how old the mail of an address may be about which somebody complains
	knownBeside    = 5                  // known sources in a /24 that speak for another one there
	clocksDiffer   = 24 * time.Hour     // between a mail and the log; a log without time zones may be wrong by 14 hours
)

// InboxOptions are the options of NewInbox.
type InboxOptions struct {
	Config   *config.Config
	Table    *block.Table
	State    *store.Writer
	Known    *known.Sources
	Accounts *accounts.Tracker
	Book     *Counter // who complained about whom
	Readers  *Readers
	Warnings *health.Warnings
	Log      *slog.Logger
	Logs     func() []tail.Input                                      // where the messages are looked up
	UserName func(logged string) string                               // of a local user whose programs send mail
	Score    func(func(s *score.Scorer))                              // calls a function with the scores, which nobody changes meanwhile
	Judge    func(v *score.Verdict, source netip.Addr, now time.Time) // is called by that function
}

// NewInbox begins with what the state file has.
func NewInbox(o InboxOptions) *Inbox {
	c := &Inbox{o: o, kick: wake.New()}
	c.said.Refused = map[string]uint64{}
	now := time.Now()
	if b := o.State.Saved(complaintsKey); b != nil {
		if err := o.Book.Load(b, now); err != nil {
			o.Log.Warn("what users complained about is forgotten", "error", err)
		}
	}
	if b := o.State.Saved(readersKey); b != nil {
		if err := o.Readers.Load(b); err != nil {
			o.Log.Warn("how many people read mail here is counted anew", "error", err)
		}
	}
	o.Score(func(score *score.Scorer) {
		for _, source := range o.Book.Sources() {
			sum := o.Book.Sum(source, now)
			score.Complained(source.Addr(), sum.Reporters, c.weigh(&sum, now), c.trust(source.Addr(), now) != "", sum.Last)
		}
	})
	return c
}

// Complain answers `complain`.
func (c *Inbox) Complain(ctx context.Context, who string, r control.Complaint) (control.Complained, error) {
	answer, err := c.take(ctx, who, r)
	var refused *control.Error
	if r.Later && errors.As(err, &refused) { // a script can do nothing about it, and its mail server might tell the sender
		return control.Complained{Words: refused.Text}, nil
	}
	return answer, err
}

func (c *Inbox) take(ctx context.Context, who string, r control.Complaint) (control.Complained, error) {
	a, err := c.read(who, r)
	if err != nil {
		return control.Complained{}, c.refused(err)
	}
	now := time.Now()
	if !a.Feedback {
		source := c.prefixOf(a.Client)
		if r.NotSpam || a.NotSpam {
			return c.withdraw(source, a.reporter, now), nil
		}
		if err := c.o.Book.Check(source, a.reporter, now); err != nil {
			return control.Complained{}, c.refused(err)
		}
	}
	if err := c.enqueue(a); err != nil {
		return control.Complained{}, c.refused(err)
	}
	const later = "the complaint is taken; it counts if the log knows the message"
	if r.Later {
		return control.Complained{Words: later}, nil
	}
	select {
	case <-a.done:
		return a.answer, a.err
	case <-ctx.Done():
		return control.Complained{Words: later + ", and that takes some time"}, nil
	}
}

// read finds out what a complaint is about.
func (c *Inbox) read(who string, r control.Complaint) (*accusation, error) {
	name := strings.ToLower(r.Reporter)
	if name == "" {
		name = who
	}
	a := &accusation{done: make(chan struct{}), reporter: c.numberOf(name)}
	if r.Address.IsValid() {
		if c.inner(r.Address) {
			return nil, &Refusal{Cause: OwnUser, Text: r.Address.String() + " is one of our own addresses", Hint: "`mxshieldctl accounts` shows accounts that may be hacked"}
		}
		a.Complaint = &Complaint{Client: r.Address}
		a.letter = logsearch.Letter{Client: r.Address, From: time.Now().Add(-latelyHere)}
		return a, nil
	}
	var err error
	if a.Complaint, err = Read(r.Text, c.inner, r.Reporter != ""); err != nil {
		return nil, err
	}
	a.letter = letterOf(a.Complaint)
	return a, nil
}

// letterOf says what the log must know.
func letterOf(c *Complaint) logsearch.Letter {
	l := logsearch.Letter{IDs: c.IDs, MessageID: c.MessageID, Client: c.Client, From: time.Now().Add(-oldestMail)}
	if !c.At.IsZero() {
		l.To = c.At.Add(clocksDiffer)
	}
	if from := c.Since.Add(-clocksDiffer); from.After(l.From) {
		l.From = from
	}
	return l
}

// numberOf returns the number by which a reporter is remembered. Nobody can tell the name from it without the state file.
func (c *Inbox) numberOf(name string) uint64 {
	sum := sha256.Sum256(binary.BigEndian.AppendUint64([]byte(name), c.o.State.Seed()))
	return binary.BigEndian.Uint64(sum[:])
}

// inner says whether an address is one of our own: of this host, of its network, or of another mail server of ours.
func (c *Inbox) inner(a netip.Addr) bool {
	return a.IsLoopback() || c.o.Table.Decide(netip.PrefixFrom(a, a.BitLen()), time.Now()).Rule == block.RuleNever
}

// withdraw takes back what a reporter has complained about.
func (c *Inbox) withdraw(source netip.Prefix, reporter uint64, now time.Time) control.Complained {
	ok := c.withdrawWaiting(source, reporter)
	sum, counted := c.o.Book.Withdraw(source, reporter, now)
	if !ok && !counted {
		return control.Complained{Source: source, Words: "there was no complaint of this reporter about " + control.ShortPrefix(source) + ", so nothing changes"}
	}
	c.o.Score(func(score *score.Scorer) {
		score.Complained(source.Addr(), sum.Reporters, c.weigh(&sum, now), c.trust(source.Addr(), now) != "", now)
	})
	return control.Complained{Source: source, Reporters: sum.Reporters, Words: "the complaint about " + control.ShortPrefix(source) + " is taken back"}
}

// withdrawWaiting takes back complaints that have not been looked up yet. Somebody may move a mail to Junk by mistake, and back at once.
func (c *Inbox) withdrawWaiting(source netip.Prefix, reporter uint64) (any bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, list := range [...][]*accusation{c.waiting, c.checked} {
		for _, a := range list {
			if !a.back && !a.Feedback && a.reporter == reporter && source.Contains(a.Client) {
				a.back, any = true, true
			}
		}
	}
	return any
}

// readOtherwise looks a report up again, with its other meaning.
func (c *Inbox) readOtherwise(a *accusation) error {
	letter := letterOf(a.Other)
	c.mu.Lock()
	a.Complaint, a.letter = a.Other, letter
	c.mu.Unlock()
	return c.enqueue(a)
}

func (c *Inbox) enqueue(a *accusation) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.waiting) >= maxAccusations {
		return &Refusal{Cause: TooMany, Text: fmt.Sprintf("%d complaints wait already", maxAccusations), Hint: "try again in some minutes"}
	}
	c.waiting = append(c.waiting, a)
	c.kick.Ring()
	return nil
}

// refused counts a complaint that does not count, and returns the error for the one who complained.
func (c *Inbox) refused(err error) error {
	var r *Refusal
	if !errors.As(err, &r) {
		return err
	}
	c.mu.Lock()
	c.said.Refused[string(r.Cause)]++
	c.mu.Unlock()
	if c.o.Warnings.Due("complaint "+string(r.Cause), time.Minute, time.Now()) {
		c.o.Log.Info("a complaint does not count", "cause", r.Cause, "why", hint.Text(r))
	}
	status := http.StatusConflict
	if r.Cause == NoMail {
		status = http.StatusBadRequest
	}
	return &control.Error{Status: status, Text: "the complaint does not count: " + r.Text, Hint: r.Hint}
}

// Run checks complaints until ctx ends. It may be called again after a panic.
func (c *Inbox) Run(ctx context.Context) {
	c.kick.Ring() // an earlier Run may have left complaints in the queue
	save := time.NewTicker(complaintsSave)
	defer save.Stop()
	defer c.save()
	for {
		select {
		case <-ctx.Done():
			return
		case <-save.C:
			c.o.Book.Expire(time.Now())
			c.save()
		case <-c.kick:
			for list := c.next(); len(list) > 0 && ctx.Err() == nil; list = c.next() {
				began := time.Now()
				c.check(ctx, list)
				c.rest(ctx, 4*time.Since(began))
			}
		}
	}
}

// rest waits after a search. A busy host writes gigabytes of log a day, and its users complain each minute: what they say meanwhile is looked up
// by one search, and a fifth of a processor is enough.
func (c *Inbox) rest(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

func (c *Inbox) save() {
	if b, changed := c.o.Book.Save(); changed {
		c.o.State.Put(complaintsKey, b)
	}
	if b, changed := c.o.Readers.Save(); changed {
		c.o.State.Put(readersKey, b)
	}
}

// next returns the complaints for the next search.
func (c *Inbox) next() []*accusation {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := min(len(c.waiting), accusationsNow)
	list := c.waiting[:n:n]
	if c.waiting = c.waiting[n:]; len(c.waiting) == 0 {
		c.waiting = nil
	}
	c.checked = list
	return list
}

// check searches the log for the messages of some complaints, and counts those that it finds.
func (c *Inbox) check(ctx context.Context, list []*accusation) {
	handled := 0
	defer func() { // after a panic, fail the rest of the batch: a retry might panic again
		for _, a := range list[handled:] {
			a.err = errInternal
			close(a.done)
		}
	}()
	letters := make([]logsearch.Letter, len(list))
	for i, a := range list {
		letters[i] = a.letter
	}
	found := logsearch.FindLetters(ctx, c.o.Logs(), letters)
	for i, a := range list {
		proof, err := &found.Proofs[i], error(nil)
		switch {
		case !proof.Found && a.Other != nil:
			if err = c.readOtherwise(a); err == nil {
				handled++
				continue
			}
		case !proof.Found:
			err = notFound(a, &found)
		case a.Feedback:
			a.answer, err = c.feedback(a, proof)
		case proof.Own:
			err = &Refusal{Cause: OwnUser, Text: "one of your own users sent this mail", Hint: "`mxshieldctl accounts` shows accounts that may be hacked"}
		case a.Resent(proof.Sender):
			err = &Refusal{
				Cause: ByList, Text: fmt.Sprintf("a mailing list or a program here sent the mail on; %s did not write to this user", a.Client),
				Hint: "complain to who runs the list",
			}
		default:
			a.answer, err = c.count(a)
		}
		if err != nil {
			a.err = c.refused(err)
		}
		close(a.done)
		handled++
	}
}

var errInternal = &control.Error{
	Status: http.StatusInternalServerError, Text: "the complaint was not checked because of an internal error",
	Hint: "try again; the agent's log has the details",
}

// notFound says why the log does not prove a complaint.
func notFound(a *accusation, found *logsearch.Letters) error {
	what := "message " + strings.Join(a.IDs, " or ")
	if len(a.IDs) == 0 {
		what = "mail"
	}
	if a.MessageID != "" {
		what += " with the Message-ID " + a.MessageID
	}
	if a.Client.IsValid() {
		what += " from " + a.Client.String()
	}
	switch {
	case found.Since.IsZero():
		return &Refusal{Cause: LogEnded, Text: "there is no log to look up " + what, Hint: "complaints need a mail log in files or in the journal"}
	case !a.At.IsZero() && a.At.Before(found.Since) && !found.Whole:
		return &Refusal{Cause: LogEnded, Text: fmt.Sprintf("the mail came at %s, and the log is so large that it was only searched back to %s", control.LocalTime(a.At), control.LocalTime(found.Since))}
	case !a.At.IsZero() && a.At.Before(found.Since):
		return &Refusal{Cause: LogEnded, Text: fmt.Sprintf("the mail came at %s, and the log begins at %s", control.LocalTime(a.At), control.LocalTime(found.Since)), Hint: "logs that are kept longer help: `rotate` in logrotate's config"}
	}
	help := ""
	if a.By != "" {
		help = fmt.Sprintf("%.100q took it: if that is another host of yours, complain there", a.By)
	}
	return &Refusal{Cause: NotInLog, Text: fmt.Sprintf("the log has no accepted %s since %s", what, control.LocalTime(found.Since)), Hint: help}
}

// count counts a complaint about a source that did send the mail.
func (c *Inbox) count(a *accusation) (control.Complained, error) {
	now, source := time.Now(), c.prefixOf(a.Client)
	sum, back, refusal := c.enter(a, source, now)
	switch {
	case refusal != nil:
		return control.Complained{}, refusal
	case back:
		return control.Complained{Source: source, Reporters: sum.Reporters, Words: "the complaint was taken back"}, nil
	}
	trust := c.trust(a.Client, now)
	c.o.Score(func(score *score.Scorer) {
		if v, ok := score.Complained(a.Client, sum.Reporters, c.weigh(&sum, now), trust != "", now); ok {
			c.o.Judge(&v, a.Client, now)
		}
	})
	c.mu.Lock()
	c.said.Counted++
	c.mu.Unlock()
	answer := control.Complained{Source: source, Reporters: sum.Reporters, Blocked: c.o.Table.Decide(source, now).Drop}
	answer.Words = fmt.Sprintf("%s complained about %s within a day", hint.Count(sum.Reporters, "user has", "users have"), control.ShortPrefix(source))
	switch {
	case answer.Blocked:
		answer.Words += "; it is blocked"
	case trust != "":
		answer.Words += "; complaints alone do not block it, because " + trust
	}
	return answer, nil
}

// weigh says how many complaints on a large host a sum is worth: where few people read mail, each counts for more.
func (c *Inbox) weigh(sum *Sum, now time.Time) float64 {
	return sum.Weight * Most / float64(c.o.Readers.Enough(now))
}

// trust says why complaints alone do not block a source; "" if they may. Companies that send newsletters for others, and big providers, have many
// hosts side by side, and each day some of them write to us for the first time.
func (c *Inbox) trust(a netip.Addr, now time.Time) string {
	if known := c.o.Known.Of(a, c.o.Table.Steady(now)); known.Known() {
		return "it is known: " + known.String()
	}
	if n := c.o.Known.Neighbours(a, c.o.Table.Steady(now)); n >= knownBeside {
		return fmt.Sprintf("%d hosts beside it are known for their mail", n)
	}
	return ""
}

// enter adds a complaint to the book, unless the reporter has taken it back meanwhile.
func (c *Inbox) enter(a *accusation, source netip.Prefix, now time.Time) (sum Sum, back bool, err *Refusal) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if a.back {
		return c.o.Book.Sum(source, now), true, nil
	}
	sum, err = c.o.Book.Add(source, a.reporter, now)
	return sum, false, err
}

// feedback opens a case for one of our own users, because a feedback report is about his mail. The report may be forged, so this blocks nobody.
func (c *Inbox) feedback(a *accusation, proof *logsearch.Proof) (control.Complained, error) {
	switch {
	case a.NotSpam:
		return control.Complained{Words: "the report says that the mail was no spam, so nothing changes"}, nil
	case !proof.Own:
		return control.Complained{}, &Refusal{
			Cause: Forwarded, Text: fmt.Sprintf("the mail came from %s and was only forwarded here (message %s)", proof.Source, proof.ID),
			Hint: "who forwards spam is taken for a spammer: filter mail before it is forwarded",
		}
	case proof.Login == "":
		return control.Complained{}, &Refusal{Cause: NotInLog, Text: "the log does not say who sent message " + proof.ID}
	}
	login, of := proof.Login, ""
	if proof.Program {
		login, of = c.o.UserName(login), control.OfProgram
	}
	c.o.Accounts.Open(control.AccountCase{
		Of: of, Login: login, Kind: control.CaseComplaint, Since: time.Now().UTC(), Queue: []string{proof.ID},
		Text: "readers complain about mail of this account, as a feedback report says",
	})
	c.mu.Lock()
	c.said.Reports++
	c.mu.Unlock()
	return control.Complained{Login: login, Words: fmt.Sprintf("%q sent the mail: `mxshieldctl accounts` shows the case", login)}, nil
}

// Status adds what was complained about.
func (c *Inbox) Status(s *control.Status, _ map[string]string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	said := c.said
	if said.Sources = c.o.Book.Len(); said.Sources == 0 && said.Counted+said.Reports == 0 && len(said.Refused) == 0 {
		return
	}
	said.Waiting = len(c.waiting)
	said.Refused = maps.Clone(said.Refused)
	s.Complaints = &said
}

func (c *Inbox) prefixOf(a netip.Addr) netip.Prefix {
	return block.SourceOf(a, c.o.Config.Block.IPv6Prefix)
}
