//go:build linux

package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// The history is what the mail logs hold when the agents first start. Its times are not scaled.
const (
	realDay = 24 * time.Hour

	// historyDays is long enough that the agent's rules for a new installation do not apply.
	historyDays = 10

	listMessageAge = 7 * realDay

	// loggedAttackTime is how long the attack has lasted when mxshieldLate is installed. With a whole day, the
	// attackers have delivered spam on an earlier date, at whatever time the benchmark runs.
	loggedAttackTime = realDay
)

// A pastSession is a session in the history.
type pastSession struct {
	session
	age time.Duration
}

// describeHistory describes the history of a defense for the report.
func describeHistory(defense string) string {
	if !usesAgent(defense) {
		return "no history"
	}

	mail := fmt.Sprintf("%d days with %d ordinary messages a day, one message of the list server",
		historyDays, ordinaryPerDay)
	if defense == mxshieldLate {
		return fmt.Sprintf("%s, and the dictionary attack in the last %.0f hours", mail, loggedAttackTime.Hours())
	}
	return mail + ", and no attack"
}

// history returns the log of the MX host with the index mx, up to now.
func history(defense string, mx int, now time.Time) string {
	sessions := pastMail(mx)
	if defense == mxshieldLate {
		sessions = append(sessions, pastAttack(mx)...)
	}
	slices.SortStableFunc(sessions, func(a, b pastSession) int { return cmp.Compare(b.age, a.age) })

	var log strings.Builder
	w := logWriter{out: &log, host: fmt.Sprint("mx", mx+1)}
	for _, s := range sessions {
		w.now = now.Add(-s.age)
		w.logSession(s.session)
	}
	return log.String()
}

// pastMail returns an MX host's share of the ordinary mail. The primary host also has a message of the list server.
func pastMail(mx int) []pastSession {
	sessions := spreadOverPast(mx, historyDays*realDay, ordinaryPerDay, ordinarySession)
	if mx != 0 {
		return sessions
	}

	listMessage := session{
		client:     listAddr,
		hostname:   listName,
		isVerified: true,
		sender:     listSender,
		recipients: []recipient{{address: subscribers.address(0), exists: true}},
	}
	return append(sessions, pastSession{listMessage, listMessageAge})
}

// pastAttack returns an MX host's share of the attack before the installation. The measured attack repeats none of its
// guesses.
func pastAttack(mx int) (sessions []pastSession) {
	for _, a := range attackers {
		unusedSession := func(n int) session { return a.session(attackSessions + n) }
		sessions = append(sessions, spreadOverPast(mx, loggedAttackTime, sessionsPerDay, unusedSession)...)
	}
	if mx != 0 {
		return sessions
	}

	for _, v := range visits(loggedAttackTime, "past") {
		v.recipients = v.recipients[:hardErrorLimit]
		sessions = append(sessions, pastSession{v.session, loggedAttackTime - v.at})
	}
	return sessions
}

// spreadOverPast places sessions at even intervals in the period that ends now, and returns those of one MX host. The
// hosts take turns.
func spreadOverPast(mx int, period time.Duration, perDay int, nth func(int) session) (sessions []pastSession) {
	interval := realDay / time.Duration(perDay)
	count := int(period / interval)
	for n := mx; n < count; n += mxCount {
		age := period - time.Duration(n)*interval
		sessions = append(sessions, pastSession{nth(n), age})
	}
	return sessions
}
