package clock

import "time"

// MaxSkew is the largest error in a node's time of day that a cluster tolerates.
const MaxSkew = 5 * time.Second
