package outcomes

// simulatedDays is the length of a scenario.
const simulatedDays = 14

// These are the bounds that the manual promises, for a whole scenario. A result beyond one of them is a fault of the
// product, so change a bound only together with the manual.
const (
	// From "The allowance" in scoring.md.
	mediumAllowance = 1000
	largeAllowance  = 10_000
	allowanceGrowth = simulatedDays * 500

	// maxGuesses is for a mail server with ten or more nonexistent recipients for each valid one, and
	// maxGuessesWithHits for one with fewer.
	maxGuesses         = mediumAllowance + allowanceGrowth
	maxGuessesWithHits = largeAllowance + allowanceGrowth

	// From "Limits of the rules" in rules.md.
	maxRepeatedGuesses      = simulatedDays * 5000
	maxPasswordsOfRealUsers = simulatedDays * 150

	// maxOtherRejections is for an attempt every ten seconds: 500 a day, and any number for two hours of each day.
	maxOtherRejections = simulatedDays * (500 + 2*360)

	// From "Trials" in rules.md. The hours begin when all passwords are
	// corrected. With new accounts, four login attempts may follow, here five minutes apart.
	maxHoursOfOffice    = 2
	maxHoursOfNewOffice = 16 + 4*5.0/60
)
