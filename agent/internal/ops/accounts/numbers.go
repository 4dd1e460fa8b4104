package accounts

import "time"

// When a password is guessed. Networks from which somebody logs in to the account do not count, nor sources from which anybody logs in.
const (
	// Five telephones with an old password try every five minutes. If each try comes from another address of a mobile network, these
	// are 60 in an hour.
	manySources = 80 // in an hour

	// The same telephones get a new IPv6 network some twenty times a day.
	manyNetworks = 150 // in a day

	// A password that is guessed slowly would begin and end every hour.
	stillGuessed = manySources / 4

	// Other members of a cluster may have seen the rest. One that lies can halve the limit, no more.
	ownShare   = manySources / 4
	theirShare = manySources / 2
)

// Pause is how long a source gets no further try. It is as long as the window in which sources are counted.
const Pause = time.Hour

// An allowance is how many logins may fail from a source while the password is guessed.
type allowance struct {
	atOnce int
	every  uint32 // seconds until one more may fail
}

// allowances by what speaks for the source.
var allowances = [...]allowance{
	stranger: {1, 3600}, // each address of an attacker has one guess
	// "info" is guessed everywhere. Who sets up a new telephone as info instead of info@example.org makes his program try some ways to log in.
	newcomer: {4, 900},
	nearby:   {5, 120}, // somebody mistypes; an old telephone tries IMAP and SMTP every five minutes
	// After a change of the password all devices of a family fail at once, and again every few minutes. And who shares an address with an
	// attacker, behind the NAT of a mobile network, must not be shut out with him.
	ownPlace: {20, 30},
}

const (
	// For so long somebody who logs in speaks for his network.
	knownSpan = 30 * day

	// Whoever logs in to so many accounts from one source is a webmail server, an office or a large family.
	manyPeople = 3

	// An attacker with an account of his own could make every network a known one. A traveller sees fewer new ones on a day.
	newNetworksADay = 10

	// For so long after its first login a book cannot know which networks are new.
	learning = 7 * day

	// Two names that log in from one source within this time belong to one program, which sends a message and files it.
	oneMoment = 2 // seconds
)

// Memory is bounded by these numbers.
const (
	maxAccounts   = 1 << 17 // those without a login for the longest time go first
	maxPlaces     = 32      // networks of an account
	maxFailing    = 16      // networks from which its logins fail
	maxName       = 254     // bytes
	accountPlaces = 2048    // accounts for which failures are counted
	otherPlaces   = 512     // names without a login for which failures are counted
	maxTries      = 1 << 16 // sources that may fail more than once
	maxEarly      = manySources + 4
	maxCases      = 1000
)

const (
	hour = 3600 // seconds
	day  = 24 * hour

	// A saved password that has not failed for so long is a new matter. Offices are closed at the weekend.
	newMatter = 4 * day
)
