package history

import "time"

// HasLegitimateHistory is the former name of IsKnown.
func (a Activity) HasLegitimateHistory() bool { return a.IsKnown() }

// HasMailOrLogins is a former name of IsKnownSince.
func (a Activity) HasMailOrLogins(now time.Time) bool { return a.IsKnownSince(now) }

// HadMailBefore is a former name of IsKnownSince.
func (a Activity) HadMailBefore(t time.Time) bool { return a.IsKnownSince(t) }
