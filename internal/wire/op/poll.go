package op

// pollUnit is the number of request bytes that add 1 to a poll's weight.
const pollUnit = 1 << 10

// PollWeight returns how much a poll counts toward the limits on followers and watchers. A waiting
// poll keeps its request in memory, so a large request counts as several polls.
func PollWeight(requestBytes int) int { return 1 + requestBytes/pollUnit }
