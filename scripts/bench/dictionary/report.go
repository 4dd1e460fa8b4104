//go:build linux

package main

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"time"
)

// A result holds the measurements of a job. All counts are sums over the MX hosts.
type result struct {
	Defense      string
	Attacks      [len(attackers)]attackResult
	BatchGuesses int // guesses of the batch attacker that Postfix has rejected
	DNSBLHits    int // sessions of the listed bot that Postfix has rejected
	ListBlocks   int // blocks of the list server
	ListLost     int // messages for existing subscribers that are in no mailbox
	OrdinaryLost int
}

// An attackResult is what one attacker has achieved.
type attackResult struct {
	Guesses        int           // nonexistent recipients that Postfix has rejected
	Spam           int           // copies in the mailboxes
	LastConnection time.Duration // real time since the start of the attack
}

// report prints the results as Markdown, and returns the failures of their checks.
func report(w io.Writer, results []*result) error {
	row := func(title string, cell func(*result) any) {
		fmt.Fprintf(w, "| %s |", title)
		for _, r := range results {
			fmt.Fprintf(w, " %v |", cell(r))
		}
		fmt.Fprintln(w)
	}
	attackRows := func(title string, cell func(attackResult) any) {
		for i, a := range attackers {
			row(title+", "+a.label(), func(r *result) any { return cell(r.Attacks[i]) })
		}
	}

	fmt.Fprintf(w, "Each steady attacker tries %d recipients a day for %d days on %d MX hosts. A day takes %s.\n\n",
		recipientsPerDay, attackDays, mxCount, day)
	row("defense", func(r *result) any { return r.Defense })
	fmt.Fprintf(w, "|---|%s\n", strings.Repeat("--:|", len(results)))
	attackRows("guesses", func(a attackResult) any { return a.Guesses })
	row(fmt.Sprint("guesses, in batches of ", batchSize), func(r *result) any { return r.BatchGuesses })
	attackRows("accepted spam", func(a attackResult) any { return a.Spam })
	attackRows("last connection", func(a attackResult) any { return formatScaled(a.LastConnection) })
	row(fmt.Sprint("DNSBL hits, of ", attackSessions), func(r *result) any { return r.DNSBLHits })
	row("blocks of the list server", func(r *result) any { return r.ListBlocks })
	row(fmt.Sprint("good list mail lost, of ", subscribers.count), func(r *result) any { return r.ListLost })
	row(fmt.Sprint("ordinary mail lost, of ", ordinaryRecipients.count), func(r *result) any { return r.OrdinaryLost })

	fmt.Fprint(w, "\nThe counts begin when the defense has started. At that time, the mail logs hold this history:\n\n")
	for _, r := range results {
		fmt.Fprintf(w, "- %s: %s\n", r.Defense, describeHistory(r.Defense))
	}

	var errs []error
	for _, r := range results {
		for _, failure := range r.failures() {
			errs = append(errs, fmt.Errorf("%s: %s", r.Defense, failure))
		}
	}
	return errors.Join(errs...)
}

// formatScaled formats a real duration in scaled hours.
func formatScaled(d time.Duration) string { return fmt.Sprintf("%.1f h", d.Hours()*float64(scale)) }

// failures describes where mxshield has missed its goals, or why the run is no valid comparison.
func (r *result) failures() (list []string) {
	fail := func(format string, args ...any) { list = append(list, fmt.Sprintf(format, args...)) }

	for i, a := range attackers {
		guesses := r.Attacks[i].Guesses
		if guesses == 0 && r.Defense != mxshieldLate { // which can block an attacker for its history alone
			fail("Postfix logged no guess of the attacker with %s, want some", a.label())
		}
		if limit, ok := a.maxGuesses[r.Defense]; ok && guesses > limit {
			fail("the attacker with %s got %d guesses, want at most %d", a.label(), guesses, limit)
		}
	}
	if r.BatchGuesses == 0 && r.Defense != mxshieldLate {
		fail("Postfix logged no guess of the batch attacker, want some")
	}
	if r.BatchGuesses > maxBatchGuesses && usesAgent(r.Defense) {
		fail("the batch attacker got %d guesses, want at most %d", r.BatchGuesses, maxBatchGuesses)
	}
	if r.DNSBLHits == 0 {
		fail("Postfix logged no DNSBL hit, want some")
	}
	if r.Defense != noDefense && r.ListBlocks == 0 {
		fail("the list server was never blocked, want a block that tests its queue")
	}

	lost := r.ListLost + r.OrdinaryLost
	if lost > 0 && (r.Defense == noDefense || usesAgent(r.Defense)) {
		fail("%d good messages were lost, want 0", lost)
	}

	lastConnection := r.Attacks[mostHits].LastConnection
	if r.Defense == mxshield && lastConnection >= restartTime {
		fail("the attacker with %s connected at %s, want no connection after the restart at %s",
			attackers[mostHits].label(), formatScaled(lastConnection), formatScaled(restartTime))
	}
	return list
}
