//go:build !linux

package postgres_test

func memoryDir() string { return "" }
