package score

// These constants tune the scoring. Offences add points to the score of a source (an IPv4 address or an IPv6 network),
// and accepted mail subtracts points. A score below zero is called credit. Values in points assume a block threshold
// of 100.
const (
	// minScore is the lowest possible score, and thus limits a source's credit. That credit offsets 500 unknown
	// recipients, so a long-trusted host can still be blocked if it is compromised.
	minScore = -5000
	maxScore = 1e6 // highest possible score

	nameRetentionDays  = 4  // days after which a source's accepted recipients and rejected names are cleared
	loginRetentionDays = 14 // days after which a login name that failed counts as new again

	// thresholdTolerance is the fraction by which a score may fall short of the block threshold and still count as
	// reaching it. It allows for rounding errors.
	thresholdTolerance = 1.0 / 128

	queueRetrySeconds = 240 // typical seconds between two retries by an MTA or a monitoring system

	// maxBounceBurst is the number of rejected bounces or sender verification callouts that a source may send at most a
	// second apart. Further ones count as a dictionary attack.
	maxBounceBurst = 3

	// minHighMailCredit is the credit above which a source is believed to use only addresses that exist or once
	// existed. By default, mail to four new recipients earns that much.
	minHighMailCredit = 80

	// minActiveSenderCredit is the credit above which a source counts as having recently delivered mail. Exceeding it
	// takes more than five accepted messages.
	minActiveSenderCredit = 100

	maxForgivenPerMessage = 50 // most protocol violation points that one accepted message cancels

	// maxAdvanceCredits is the number of accepted messages that can get full credit before their recipients are logged.
	maxAdvanceCredits = 3

	// maxTriedNameBits is the number of set bits above which the 64-bit bitmap of rejected names gives too many false
	// positives.
	maxTriedNameBits = 20

	// minRegularRecipientBits is the number of bits that must be set in a source's 128-bit recipient bitmap before
	// repeated mail to a recipient earns credit. A source with fewer recipients may be sending to its own mailboxes.
	minRegularRecipientBits = 6

	// saturatedRecipientBits is the number of set bits at which the 128-bit recipient bitmap counts as full, and every
	// recipient is treated as new. It takes about 90 recipients to set that many.
	saturatedRecipientBits = 64
)
