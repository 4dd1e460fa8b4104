package web

// A banner is the colored summary at the top of a result page:
//
//	✓ No, we are not blocking this sender
//	If mail is still missing, ask the caller for the complete error message and paste it above.
type banner struct {
	bannerStyle
	Headline string
	NextStep string // what the reader should do now; may be empty
}

// A bannerStyle is the appearance of a banner.
type bannerStyle struct {
	CSSClass string // selects the color in page/style.css
	Icon     string // conveys the status without relying on color
}

var (
	styleGood      = bannerStyle{"good", "✓"}
	styleWarning   = bannerStyle{"warn", "!"}
	styleBad       = bannerStyle{"bad", "✕"}
	styleInfo      = bannerStyle{"info", "i"}
	styleUnknown   = bannerStyle{"info", "?"}
	styleElsewhere = bannerStyle{"info", "→"} // the problem is at another mail server
)
