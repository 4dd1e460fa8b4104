package notify

import "time"

// The time zone is set once, because every timer reads time.Local and a later assignment would race with it.
func init() { time.Local = time.FixedZone("CET", 3600) }
