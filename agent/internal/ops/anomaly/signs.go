package anomaly

import "math"

// A sign is something that a hacked account does more often than its owner.
type sign uint8

const (
	stranger  sign      = iota // a recipient to whom nobody here has written before
	failed                     // a stranger who does not exist, or who refuses the mail
	afar                       // the same, while the account is used from a new network
	newNet                     // the first login or mail of a day from a network: is its provider new to the account?
	moved                      // ... if he is not: is the network new?
	oddHour                    // the first mail of an hour: did the account never send at that time of day?
	counted                    // the signs above are counted for each account, and weighed against its own past
	busy      = counted        // more recipients in an hour than in any hour before
	signCount = busy + 1
)

// signs is the whole model. A sign that is there, or is not, makes it some times as likely that somebody else uses the account:
//
//	(share of it at a hacked account) / (share of it in the account's own past)
//
// The logarithm of that is the evidence, in bits. All signs of an account together must have alarmPoints.
var signs = [signCount]struct {
	name   string  // as people read it
	hacked float64 // share at a hacked account
	usual  float64 // share at honest ones, until this site has taught better
	least  float64 // share that the owner of an account may always have
	trust  float64 // how often it must have been counted until the account's own past weighs as much as what is usual here
	bit    float64 // points for each bit
	credit float64 // points of this sign that may speak for the owner; they do not touch the other signs
	most   float64 // points that may speak against him
}{
	// Spammers take any addresses. The recipients of one mailing are alike, so each says little.
	stranger: {name: "strangers", hacked: 0.95, usual: 0.3, least: 0.1, trust: 50, bit: 1, most: 25},
	// Bought and guessed lists are old, and large providers refuse spam. A Christmas mailing to an old address book has some, too. In a
	// large mailing a few of them meet by chance, so what arrives before counts for the sender.
	failed: {name: "failures", hacked: 0.2, usual: 0.03, least: 0.03, trust: 100, bit: 5, credit: 30, most: 150},
	// Who travels writes to the people he knows.
	afar: {name: "strangers from a new network", hacked: 0.95, usual: 0.3, least: 0.1, trust: 50, bit: 0.35, most: 45},
	// One new network is a journey or a new phone. Several on a day are a botnet.
	newNet: {name: "new networks", hacked: 0.9, usual: 0.1, least: 0.05, trust: 10, bit: 12, most: 60},
	// Many providers give their customers other addresses each day. Then this is no sign.
	moved: {name: "other networks", hacked: 0.9, usual: 0.3, least: 0.05, trust: 10, bit: 8, most: 40},
	// Somebody far away sleeps at other times. So does who travels.
	oddHour: {name: "unusual hour", hacked: 0.5, usual: 0.05, least: 0.05, trust: 20, bit: 3, most: 15},
	// Each doubling is a bit. Invitations and first newsletters do that as well, and write to strangers.
	busy: {name: "many recipients", bit: 10, most: 30},
}

const (
	alarmPoints   = 100
	overPoints    = 50  // an alarm is over below
	homePoints    = 45  // more, if somebody who logs in does it where he always does
	toolPoints    = 90  // more, if somebody who logs in writes with a program that the account has used before
	oneMailing    = 500 // strangers; who has stolen a password, or the program, does not stop there
	fewMessages   = 5   // to strangers; with such a program they may have any number of recipients: a mailing to an old list, in Bcc
	farPoints     = 60  // from new networks; with them none of homePoints is left, and one hotel has some two thirds of that
	programPoints = 25  // less, for machines and programs: networks say nothing about them
	awayPoints    = 20  // from new networks; with them somebody is not at home
	firstPoints   = 40  // more, in the first days of this host, when everything is new
	firstDays     = 3
	halfLife      = 24      // hours in which half of the points of an account are forgotten
	homeDays      = 7       // so long an account shows where it is at home; then networks since its first day count
	youngNet      = 5       // points for each network in that time but the first
	learnAfter    = 7 * day // seconds after which what an alarm was about has become a habit, because nobody minded
)

// weigh returns the points for a sign that is there, or is not, at an account where its usual share is own.
func (s sign) weigh(is bool, own float64) float64 {
	t := &signs[s]
	own = min(max(own, t.least), t.hacked) // what an account always does is no sign
	if is {
		return t.bit * math.Log2(t.hacked/own)
	}
	return t.bit * math.Log2((1-t.hacked)/(1-own))
}
