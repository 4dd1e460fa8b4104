package manual

// Place is the former name of [Match].
//
// Deprecated: Use Match.
type Place = Match
