"""The COORDINATION setting: its parsed values, its parser and the validators that it uses."""
