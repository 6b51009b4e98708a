"""What the container works on now; the SDK's ``current_input_id()`` and its sister read it.

A container that answers one input at a time needs only plain module variables, which are right in
threads and tasks too. Outside an input both ids are None.
"""

scope = None
"""Where inputs run side by side: a ContextVar with (call id, input id); the two below stay None."""
call_id = None
input_id = None
app = None
"""The App object whose function this container serves; None when the function came by value."""
is_retiring = False
"""The container declines further inputs, and its answers ask the leader to replace it."""
has_begun = False
"""It has begun an input. It never declines the first one, or its successors might do so for ever."""
is_gpu_broken = False
"""An input has raised a sticky CUDA error."""
is_ending = False
"""The container has begun to end, and runs its exit hooks."""
