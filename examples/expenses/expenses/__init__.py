"""An expense tracker on kvstore."""
