package outcomes

import (
	"fmt"
	"strings"
	"time"
)

// This file has the legitimate clients that log in: users, their devices, and offices that share an address.

// mechanisms are the SASL mechanisms with which Thunderbird tries one password.
var mechanisms = []string{"CRAM-MD5", "PLAIN", "LOGIN"}

// sendWrongPassword makes one session that tries an outdated password with the last n mechanisms.
func (w *world) sendWrongPassword(to server, name string, n int) {
	w.sendPassword(to, name, 0, mechanisms[len(mechanisms)-n:])
}

// sendPassword makes one session that tries the wrong password of the given number with each mechanism.
func (w *world) sendPassword(to server, name string, password int, mechanisms []string) {
	s := w.connect(w.client, to)
	if s == nil {
		return
	}

	for _, mechanism := range mechanisms {
		if s.isOpen() {
			s.tryPassword(name, password, mechanism)
		}
	}
	s.quit()
}

// shortForm returns a login name without its domain.
func shortForm(name string) string { return strings.TrimSuffix(name, "@example.org") }

// runWizard tries wrong passwords in Thunderbird's account wizard, and then the right one until it works. The wizard
// tries the short form of the name first.
func (w *world) runWizard(to server, name string, wrongPasswords int) {
	for i := range wrongPasswords {
		w.sendPassword(to, shortForm(name), 1+i, mechanisms)
		w.sendPassword(to, name, 1+i, mechanisms)
		w.sleep(10 * time.Second)
	}

	w.startWait()
	for {
		w.sendWrongPassword(to, shortForm(name), 3)
		if w.logIn(w.client, to, name) {
			w.endWait()
			return
		}
		w.sleep(5 * time.Minute)
	}
}

func wizards() (list []scenario) {
	for _, server := range []server{dovecot, dovecotVerbose} {
		for _, n := range []int{4, 8} {
			list = append(list, scenario{
				name: fmt.Sprintf("%s, %d wrong passwords", server, n),
				run:  func(w *world) { w.runWizard(server, "new@example.org", n) },
			})
		}
	}
	return list
}

// retries returns users who press Retry a number of times without a pause.
func retries(presses int) (list []scenario) {
	for _, server := range []server{dovecot, dovecotVerbose, submission, submissionVerbose, exim, sendmail, opensmtpd} {
		list = append(list, scenario{name: server.name, run: func(w *world) {
			for range 1 + presses {
				w.sendWrongPassword(server, user(1), 3)
				w.sleep(3 * time.Second)
			}
			w.logIn(w.client, dovecot, user(1))
		}})
	}
	return list
}

// failUnderNames fails once under each of n invented names. Seven of them block a new address.
func (w *world) failUnderNames(n int) {
	for i := range n {
		w.sendWrongPassword(dovecot, invented(i), 1)
	}
}

func wizardAtBlockedAddress(w *world) {
	w.failUnderNames(7)
	w.runWizard(dovecot, user(1), 0)
}

// wizardAfterOldPasswords adds an account at an address from which 20 users have failed to log in.
func wizardAfterOldPasswords(w *world) {
	for w.result.Sessions < 20 {
		w.sendWrongPassword(dovecot, user(w.result.Sessions), 1)
		w.sleep(time.Minute)
	}
	w.runWizard(dovecot, user(1), 0)
}

// afterWeekend returns offices that fail under names that have never logged in, and are switched off until their trial
// needs a retry. A corrected PC then polls at an interval.
func afterWeekend(intervals ...time.Duration) (list []scenario) {
	for _, interval := range intervals {
		list = append(list, scenario{name: fmt.Sprint("every ", interval), run: func(w *world) {
			for n := 0; w.elapsed() < 2*time.Hour; n++ {
				w.sendWrongPassword(dovecot, invented(n%20), 1)
				w.sleep(15 * time.Second)
			}

			w.sleepUntil(start.Add(2 * day))
			w.startWait()
			for !w.logIn(w.client, dovecot, user(1)) {
				w.sleep(interval)
			}
			w.endWait()
		}})
	}
	return list
}

// phones returns households at a new address whose phones retry old passwords for three days.
func phones() (list []scenario) {
	for _, tt := range []struct {
		phones, mechanisms int
		interval           time.Duration
	}{
		{1, 1, time.Minute}, {1, 3, time.Minute}, {1, 3, 2 * time.Minute}, {3, 1, 15 * time.Minute},
	} {
		name := fmt.Sprintf("%d phones, %d mechanisms, every %s", tt.phones, tt.mechanisms, tt.interval)
		list = append(list, scenario{name: name, run: func(w *world) {
			w.stopAfter(3 * day)
			for i := range tt.phones {
				w.poll(tt.interval, func() { w.sendWrongPassword(dovecot, user(i), tt.mechanisms) })
			}
		}})
	}
	return list
}

// phoneInUsedNetwork retries an old password every 50 seconds, in a network from which other users log in.
func phoneInUsedNetwork(w *world) {
	w.stopAfter(day)
	w.logIn(w.client.Next(), dovecot, user(2))
	w.poll(50*time.Second, func() { w.sendWrongPassword(dovecot, user(1), 1) })
}

// withUsers returns the past of an office whose users check their mail every five minutes, and go on doing so.
func withUsers(n int) func(*world) {
	return func(w *world) {
		w.sleepUntil(start.Add(-day))
		for i := range n {
			w.poll(5*time.Minute, func() { w.logIn(w.client, dovecot, user(i)) })
		}
	}
}

// storageBoxes returns devices that have logged in before, and try 80 queued messages with an old password each hour.
func storageBoxes() (list []scenario) {
	for _, server := range []server{submission, submissionVerbose, exim} {
		before := func(w *world) {
			w.logIn(w.client, server, "nas@example.org")
			withUsers(2)(w)
		}
		list = append(list, scenario{name: server.name, before: before, run: func(w *world) {
			w.stopAfter(day)
			w.poll(time.Hour, func() {
				for range 80 {
					w.sendWrongPassword(server, "nas@example.org", 1)
				}
			})
		}})
	}
	return list
}

// failingDevices returns an office whose devices each fail at an interval for a day, while its users log in.
func failingDevices(to server, users, devices int, interval time.Duration, name func(int) string) scenario {
	return scenario{
		name:   fmt.Sprintf("%s, %d users, %d devices every %s", to, users, devices, interval),
		before: withUsers(users),
		run: func(w *world) {
			w.stopAfter(day)
			for i := range devices {
				w.spawn(func() {
					w.sleep(interval * time.Duration(i) / time.Duration(devices))
					for next := w.now; ; next = next.Add(interval) {
						w.sleepUntil(next)
						w.sendWrongPassword(to, name(i), 1)
					}
				})
			}
		},
	}
}

// application submits 300 messages at once from a new address. The server takes 50 connections at a time.
func application(w *world) {
	const line = "warning: Connection concurrency limit exceeded: 51 from " + postfixClient + " for service submission"
	for range 250 {
		if s := w.connect(w.client, submission); s != nil {
			s.log(line, "", "")
			s.quit()
		}
	}
	for range 50 {
		w.logIn(w.client, submission, "shop@example.org")
	}
}

// An office has a new address, and PCs that poll every five minutes with a wrong password or an outdated name. Its
// simulation ends six hours after the first login.
type office struct {
	pcs       int
	wrongName func(int) string
	corrected int           // number of PCs that are corrected
	after     time.Duration // when they are corrected
	maxDrift  time.Duration // of each PC's timer, in each interval
}

func (o office) scenario() scenario {
	return scenario{name: fmt.Sprintf("%d PCs, corrected after %s", o.pcs, o.after), run: o.run}
}

func (o office) run(w *world) {
	for i := range o.pcs {
		w.pollWithDrift(5*time.Minute, o.maxDrift, func() {
			if i >= o.corrected || w.elapsed() < o.after {
				w.sendWrongPassword(dovecot, o.wrongName(i), 1)
			} else if w.logIn(w.client, dovecot, user(i)) && !w.waitStart.IsZero() {
				w.endWait()
				w.stopAfter(min(w.elapsed()+6*time.Hour, simulatedDays*day))
			}
		})
	}

	w.sleep(o.after)
	w.startWait()
}

const allPCs = -1

// offices returns offices of several sizes, in which some PCs are corrected after an hour, a working day or a weekend.
func offices(wrongName func(int) string, corrected int, sizes ...int) []scenario {
	return officesWithDrift(30*time.Second, wrongName, corrected, sizes...)
}

func officesWithDrift(drift time.Duration, wrongName func(int) string, corrected int, sizes ...int) (list []scenario) {
	for _, pcs := range sizes {
		for _, after := range []time.Duration{time.Hour, 8 * time.Hour, 4 * day} {
			o := office{pcs: pcs, wrongName: wrongName, corrected: corrected, after: after, maxDrift: drift}
			if corrected == allPCs {
				o.corrected = pcs
			}
			list = append(list, o.scenario())
		}
	}
	return list
}

// afterBot returns an address whose bot goes round a list of names until its first block ends, and whose user then
// takes over.
func afterBot(name string, listSize int, user func(*world)) scenario {
	return scenario{name: fmt.Sprintf("%s, after %d names", name, listSize), run: func(w *world) {
		for i := 0; w.elapsed() < 3*day; i++ {
			w.sendWrongPassword(dovecot, invented(i%listSize), 1)
			w.sleep(time.Minute)
		}
		w.sleep(time.Hour)
		user(w)
	}}
}

func addressesAfterBots() (list []scenario) {
	devices := func(n int) func(*world) {
		return func(w *world) {
			for i := range n {
				w.poll(30*time.Minute, func() { w.sendWrongPassword(dovecot, invented(i), 1) })
			}
		}
	}
	typos := func(w *world) {
		for range 5 {
			w.sendWrongPassword(dovecot, "new@example.org", 1)
			w.sleep(20 * time.Second)
		}
		w.logIn(w.client, dovecot, "new@example.org")
	}

	for _, listSize := range []int{7, 10, 100} {
		list = append(list,
			afterBot("a device repeats one name", listSize, devices(1)),
			afterBot("a new user mistypes", listSize, typos))
	}
	return append(list, afterBot("six devices repeat their names", 7, devices(6)))
}

// users returns the families of legitimate clients that log in.
func users() []family {
	oldForm := func(i int) string { return shortForm(user(i)) }

	return []family{
		{name: "users: wrong passwords in a wizard", scenarios: wizards()},
		{name: "users: 12 presses of Retry", scenarios: retries(12)},
		{
			name:      "users: the right password at a blocked address",
			limit:     result{Blocks: 1, HoursBlocked: 0.4, Trials: 1},
			scenarios: []scenario{{name: "wizard", run: wizardAtBlockedAddress}},
		}, {
			name:      "users: the right password after 20 old ones",
			limit:     result{HoursWaited: 2},
			scenarios: []scenario{{name: "wizard", run: wizardAfterOldPasswords}},
		}, {
			name:      "users: an address whose bot has gone",
			limit:     result{Blocks: 1, HoursBlocked: 72.1, Trials: 15},
			scenarios: addressesAfterBots(),
		},
		{name: "devices: old passwords at a new address", scenarios: phones()},
		{
			name:      "devices: an old password every 50 seconds",
			limit:     result{Blocks: 1, HoursBlocked: 20, Trials: 20},
			scenarios: []scenario{{name: "Dovecot", run: phoneInUsedNetwork}},
		},
		{name: "devices: 80 queued messages, old password", scenarios: storageBoxes()},
		{name: "devices: a burst on the submission port", scenarios: []scenario{{name: "Postfix", run: application}}},
		{
			name: "devices: failing beside working users",
			scenarios: []scenario{
				failingDevices(dovecot, 2, 1, 5*time.Second, user),
				failingDevices(dovecot, 1, 1, time.Minute, invented),
				failingDevices(submissionWithoutNames, 3, 1, 10*time.Second, user),
			},
		}, {
			name:      "devices: failing every few seconds, names not logged",
			limit:     result{Blocks: 80, HoursBlocked: 21, Trials: 80},
			scenarios: []scenario{failingDevices(submissionWithoutNames, 4, 4, 30*time.Second, user)},
		}, {
			name:  "devices: a PC polls 11 deleted mailboxes",
			limit: result{Blocks: 1, HoursBlocked: 0.5, Trials: 1},
			scenarios: []scenario{
				failingDevices(dovecot, 1, 11, time.Minute, invented),
				failingDevices(dovecot, 1, 11, 20*time.Second, invented),
			},
		}, {
			name:      "offices of 3 to 100: passwords reset, all corrected",
			limit:     result{HoursWaited: maxHoursOfOffice},
			scenarios: offices(user, allPCs, 3, 8, 15, 30, 100),
		}, {
			name:      "offices of 8 to 30: passwords reset, one corrected",
			limit:     result{HoursWaited: 8},
			scenarios: officesWithDrift(0, user, 1, 8, 15, 30),
		}, {
			name:      "offices of 8 to 30: the same, with drifting timers",
			limit:     result{HoursWaited: 24},
			scenarios: offices(user, 1, 8, 15, 30),
		}, {
			name:      "offices of 100: passwords reset, one corrected",
			limit:     result{HoursWaited: 48}, // the corrected PC must happen to poll early in a trial
			scenarios: offices(user, 1, 100),
		}, {
			name:      "offices of 13: names without the domain, one corrected",
			limit:     result{HoursWaited: 4},
			scenarios: offices(oldForm, 1, 13),
		}, {
			name:      "offices of 20: new accounts, all corrected",
			limit:     result{HoursWaited: maxHoursOfNewOffice},
			scenarios: offices(invented, allPCs, 20),
		}, {
			name:      "offices of 20: new accounts, off for a weekend",
			limit:     result{HoursWaited: maxHoursOfNewOffice},
			scenarios: afterWeekend(5*time.Minute, time.Hour, 4*time.Hour),
		},
	}
}
