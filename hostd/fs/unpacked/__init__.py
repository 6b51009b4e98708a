"""Builds trees and indexes from the entries of archives. Processes of the pool import this."""
