package op

// pollUnit is the size of a request for which a poll counts as one more poll.
const pollUnit = 1 << 10

// PollWeight returns how much a poll counts toward the limits on followers and watchers. A waiting
// poll keeps its request in memory, so a large request counts as several polls.
func PollWeight(requestBytes int) int { return 1 + requestBytes/pollUnit }
