package traffic

import (
	"fmt"
	"time"
)

// This file simulates the site's own users in a randomized log. Each add method creates a network, such as a household,
// and runs some devices in it. The devices log in periodically. Their failed logins come from typos and outdated
// passwords, and must not be taken for an attack.

// userProfiles describes the kinds of hosts from which the simulated server's own users read and send mail.
//
// Each row has the role under which the hosts appear in the ground truth, whether they are attackers, their approximate
// number in a log, and the method that adds them.
var userProfiles = []profile{
	{"household", legitimate, 50, (*site).addHousehold},
	{"household with a new address each day", legitimate, 30, (*site).addDynamicIPHousehold},
	{"office or campus behind one address", legitimate, 25, (*site).addOffice},
	{"carrier's pool", legitimate, 25, (*site).addCarrierPool},
}

// A device is a mail client that logs in periodically. During wrongPasswordPeriod, it uses a password that has expired
// or was changed on another device.
type device struct {
	user                string
	usesSubmission      bool // whether the device logs in on the submission port instead of IMAP
	loginInterval       time.Duration
	retryInterval       time.Duration // interval between attempts while the password is wrong
	wrongPasswordPeriod period
	typoRate            float64
	network             *userNetwork
}

// A userNetwork is the network from which users connect: either one shared IP address, or a pool of addresses through
// which they rotate.
type userNetwork struct {
	pool             []*actor
	rotationInterval time.Duration
}

// newDevice returns a device in the given network. Its password expires during the log with the given probability.
func (s *site) newDevice(network *userNetwork, expiryProbability float64) device {
	d := device{
		user:           s.randomUser(),
		usesSubmission: s.withProbability(0.3),
		loginInterval:  s.randDuration(time.Hour, 2*day),
		retryInterval:  s.randDuration(10*time.Second, 2*time.Hour),
		typoRate:       0.1 * s.rnd.Float64(),
		network:        network,
	}
	if s.withProbability(expiryProbability) {
		d.expirePassword(s, s.randomTime())
	}
	return d
}

// expirePassword makes the device's password wrong for a random period that starts at the given time.
func (d *device) expirePassword(s *site, at time.Duration) {
	d.wrongPasswordPeriod = period{at, at + s.randDuration(2*time.Minute, 4*day)}
}

// runDevice generates the logins of d for the duration of the log.
func (s *site) runDevice(d device) {
	const maxLogins = 300 // bounds the log output of a device that retries every ten seconds for days
	var now time.Duration
	for range maxLogins {
		now = s.nextLoginTime(d, now)
		if now >= s.end {
			return
		}

		// Take the address that the network has at this time.
		slot := int(now / d.network.rotationInterval)
		a := *d.network.pool[slot%len(d.network.pool)]
		a.now = now
		a.rotateIPv6Addr()

		// The user may mistype the password, or sometimes the name, before the login succeeds.
		hasCurrentPassword := !d.wrongPasswordPeriod.contains(a.now)
		for hasCurrentPassword && s.withProbability(d.typoRate) {
			mistyped := randomElement(s.rnd, []string{d.user, d.user, "x" + d.user})
			s.attemptLogin(&a, mistyped, wrongPassword, d.usesSubmission)
			a.waitExponential(10 * time.Second)
		}
		s.attemptLogin(&a, d.user, hasCurrentPassword, d.usesSubmission)
	}
}

// nextLoginTime returns a random time for the login of d that follows the one at the given time.
func (s *site) nextLoginTime(d device, previous time.Duration) time.Duration {
	if d.wrongPasswordPeriod.contains(previous) {
		return previous + s.exponentialDuration(d.retryInterval)
	}

	next := previous + s.exponentialDuration(d.loginInterval)
	if previous < d.wrongPasswordPeriod.start {
		return min(next, d.wrongPasswordPeriod.start) // the device reconnects as soon as the password changes
	}
	return next
}

func (s *site) addHousehold(role string) {
	network := &userNetwork{pool: s.newPoolOfOne(role), rotationInterval: day}

	const expiryProbability = 0.2
	for range s.randInt(1, 6) {
		s.runDevice(s.newDevice(network, expiryProbability))
	}
}

func (s *site) addDynamicIPHousehold(role string) {
	network := &userNetwork{
		pool:             s.newPool(role, int(s.end/day), s.randInt(1, 3)),
		rotationInterval: day,
	}

	const expiryProbability = 0.2
	for range s.randInt(1, 6) {
		s.runDevice(s.newDevice(network, expiryProbability))
	}
}

// addOffice adds an office whose many users share one IP address. Their passwords may all expire on the same day, and
// one of the office's machines may be infected.
func (s *site) addOffice(role string) {
	network := &userNetwork{pool: s.newPoolOfOne(role), rotationInterval: day}
	expiryProbability := 0.1 * s.rnd.Float64()
	expiry := s.randomTime()
	allExpire := s.withProbability(0.2)

	for range s.randInt(4, 80) {
		d := s.newDevice(network, expiryProbability)
		if allExpire {
			d.expirePassword(s, expiry)
		}
		s.runDevice(d)
	}

	if s.withProbability(0.15) { // a machine is infected
		a := *network.pool[0]
		a.now = s.randomTime()
		s.runDictionaryAttack(&a, s.randInt(20, 300), s.randDuration(time.Second, 10*time.Minute), noneValid)
	}
}

// addCarrierPool adds the users of a mobile carrier, who share a pool of addresses and move among them.
func (s *site) addCarrierPool(role string) {
	network := &userNetwork{
		pool:             s.newPool(role, s.randInt(4, 30), oneNetwork),
		rotationInterval: s.randDuration(10*time.Minute, day),
	}

	const expiryProbability = 0.1
	for range s.randInt(4, 60) {
		s.runDevice(s.newDevice(network, expiryProbability))
	}
}

func userName(n int) string { return fmt.Sprintf("u%d@example.org", n) }
