"""What the parts of consensus share: the interface ``Backend``, its limits, and the errors."""
